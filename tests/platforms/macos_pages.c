/* Makes LMDB, and no other code, see the 16 KiB pages of Apple silicon. macos.py builds and preloads it. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

#define PAGE_BYTES 16384

extern long __sysconf(int);

long sysconf(int name) {
    Dl_info caller;
    if (name == _SC_PAGESIZE && dladdr(__builtin_return_address(0), &caller) && strstr(caller.dli_fname, "lmdb"))
        return PAGE_BYTES;
    return __sysconf(name);
}
