"""Key files, and the layer that encrypts a target."""

import errno
import pickle
import subprocess
import sys
import threading
import traceback
import tracemalloc
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.backup.keys import generate_key, join_keys
from tests.threads import refuse_threads
from tests.tiers import extended
from twistedetcd.backup import targets
from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.encryption.loading import load_keys
from twistedetcd.backup.encryption.streaming import SLICE_BYTES
from twistedetcd.backup.targets import CHUNK_BYTES, DirectoryTarget, RetryingTarget
from twistedetcd.config import parse
from twistedetcd.errors import BackupError, BackupKeyError, ConfigError

CONTENT = Random(0).randbytes(3 * CHUNK_BYTES + 5)


@extended
class KeyFileTests(SynchronousTestCase):
    def setUp(self):
        self.key, self.path = generate_key(self), Path(self.mktemp())

    def load(self, content):
        self.path.write_bytes(content)
        return load_keys(str(self.path))

    def test_file_is_read_as_editors_and_shells_save_it(self):
        other = generate_key(self)
        first, second = self.key.path.read_text(), other.path.read_text()
        for content in (
            (first + second + first).encode(),
            (first + second).replace("\n", "\r\n").encode("utf-16"),
            first.encode("utf-8-sig") + second.encode("utf-8-sig"),
            (first.rstrip() + second).encode(),
            f"# clé\r\n\r\n  {self.key.secret} \r\n{other.secret}".encode("latin-1"),
        ):
            self.assertEqual((self.key.id, other.id), self.load(content).ids)

    def test_error_names_the_mistake_but_not_the_key(self):
        secret = self.key.secret
        for text, cause in (
            ("# nothing\n", "has no key"),
            (self.key.public, "a public key, which cannot decrypt, in line 1"),
            (f"{secret}\n{secret[:-1]}", "mistyped key in line 2"),
            (secret.replace("KEY-1", "KEY-PQ-1"), "post-quantum key, which the library pyrage cannot read"),
            (f"{secret}\n{secret.replace('KEY-1', 'KEY-PQ-1')}", "line 2; make an X25519 key with"),
            (secret.replace("SECRET-KEY", "PLUGIN-YUBIKEY"), "age plugin"),
            (f'key: "{secret}"', "something other than a key"),
            ("age-encryption.org/v1\n-> scrypt", "encrypted content"),
            (f"{secret}\n" * 1000, "too large"),
        ):
            error = self.assertRaises(ConfigError, self.load, text.encode())
            self.assertIn(cause, str(error))
            self.assertNotIn(secret[20:40], "".join(traceback.format_exception(error)))

    def test_flag_that_would_encrypt_nothing_or_show_the_key_is_refused(self):
        for flags, cause in (
            (["--backup-key-file=keys.txt"], "needs --backup-to"),
            (["--backup-to=/backups", "--backup-key-file="], "is empty"),
            (
                ["--backup-to=/backups", f"--backup-key-file={self.key.path.read_text()}"],
                "not the key itself",
            ),
        ):
            error = self.assertRaises(ConfigError, parse, flags, {}, open)
            self.assertIn(cause, str(error))
            self.assertNotIn(self.key.secret, str(error))
        self.assertNotIn(self.key.secret, str(self.assertRaises(ConfigError, load_keys, self.key.secret)))

    def test_empty_variable_is_refused(self):
        environment = {"ETCD_BACKUP_KEY_FILE": ""}
        for flag in "--backup-to=/backups", "--config-file=etcd.yml":
            error = self.assertRaises(
                ConfigError, parse, [flag], environment, lambda _: "backup-to: /backups"
            )
            self.assertIn("is empty", str(error))

    def test_blank_value_in_the_config_file_is_refused(self):
        for text in ("backup-key-file:", "Backup-Key-File:  # none", "backup-key-file: ''"):
            files = {"etcd.yml": f"backup-to: /backups\n{text}"}
            error = self.assertRaises(ConfigError, parse, ["--config-file=etcd.yml"], {}, files.get)
            self.assertIn("is empty", str(error))

    def test_key_in_a_flag_of_tls_is_not_repeated(self):
        for flag in ("--key-file", "--peer-key-file", "--client-key-file"):
            error = self.assertRaises(ConfigError, parse, [f"{flag}={self.key.secret}"], {}, open)
            self.assertEqual(f"{flag} takes the path of a file, not the key itself", str(error))

    def test_empty_environment_variable_does_not_conflict_with_the_flag(self):
        flags = ["--backup-to=/backups", "--backup-key-file=/keys.txt"]
        self.assertEqual(parse(flags, {}, open), parse(flags, {"ETCD_BACKUP_KEY_FILE": ""}, open))

    def test_file_must_keep_the_key_that_encrypts(self):
        keys, other = self.load(self.key.path.read_bytes()), generate_key(self)
        self.path.write_text(f"{other.secret}\n{self.key.secret}")
        self.assertEqual("", keys.check_file())
        self.path.write_text(other.secret)
        self.assertIn(f"no longer has the key {self.key.id}", keys.check_file())
        self.path.unlink()
        self.assertIn("No such file", keys.check_file())


@extended
class LayerTests(SynchronousTestCase):
    def setUp(self):
        self.key, self.root = generate_key(self), Path(self.mktemp()).absolute()
        self.keys, self.storage = load_keys(str(self.key.path)), DirectoryTarget(self.root)
        self.target, self.name = self.keys.wrap(self.storage), f"1/2/3-{self.key.id}/file.db"
        self.path = self.root / self.name
        self.target.write(self.name, BytesIO(CONTENT))
        self.addCleanup(self.assert_threads_end)

    def assert_threads_end(self):
        for thread in threading.enumerate():
            if thread.name == "backup-encryption":
                thread.join(60)
                self.assertFalse(thread.is_alive())

    def read(self, target=None, offset=0):
        return b"".join((target or self.target).read(self.name, offset))

    def test_age_and_the_layer_decrypt_every_size_which_fits_the_space_that_was_checked(self):
        checked = []
        self.patch(targets, "require_free_space", lambda files, path, size, *_: checked.append(size))
        for boundary in (1, 65536, SLICE_BYTES, CHUNK_BYTES, 3 * CHUNK_BYTES):
            for size in (boundary - 1, boundary, boundary + 1):
                self.target.write(self.name, BytesIO(content := CONTENT[:size]))
                self.assertTrue(content == self.read() == self.key.decrypt(self.path.read_bytes()), size)
                self.assertTrue(content[size // 2 :] == self.read(offset=size // 2), size)
                self.assertLessEqual(self.path.stat().st_size, checked[-1])

    def test_first_key_encrypts_and_all_decrypt_also_in_a_child_process(self):
        new = generate_key(self)
        both = load_keys(str(join_keys(self, new, self.key).path)).wrap(self.storage)
        self.assertTrue(self.read(pickle.loads(pickle.dumps(both))) == CONTENT)
        both.write("new.log", BytesIO(b"value"))
        self.assertEqual(b"value", new.decrypt((self.root / "new.log").read_bytes()))
        self.assertRaises(BackupKeyError, list, self.target.read("new.log"))

    def test_truncation_or_a_changed_bit_is_damage_even_in_the_header(self):
        stored = self.path.read_bytes()
        damaged = [stored[:end] for end in (30, -1, -21, CHUNK_BYTES)]  # -21 ends at a chunk of age.
        damaged += [stored[:at] + bytes([stored[at] ^ 1]) + stored[at + 1 :] for at in (40, 90, 9000, -5)]
        for content in (*damaged, stored + b"?"):
            self.path.write_bytes(content)
            self.assertIn("is damaged", str(self.assertRaises(BackupError, self.read)))

    def test_broken_download_resumes_and_is_no_damage(self):
        stored, offsets = self.path.read_bytes(), []

        def read(name, offset=0):
            offsets.append(offset)
            yield stored[offset : offset + 7]
            yield stored[offset + 7 : offset + 1_000_000]
            if offset + 1_000_000 < len(stored):
                raise ConnectionResetError

        self.storage.read = read
        self.assertTrue(self.read(self.keys.wrap(RetryingTarget(self.storage, lambda _: None))) == CONTENT)
        self.assertEqual([0, 1_000_000, 2_000_000, 3_000_000], offsets)
        self.assertRaises(ConnectionResetError, self.read)

    def test_failing_source_stores_no_shortened_file(self):
        class FailingFile(BytesIO):
            def read(self, size):
                if self.tell() > 2 * CHUNK_BYTES:
                    raise OSError(errno.EIO, "the disk failed")
                return super().read(size)

        self.assertRaises(OSError, self.target.write, "other.db", FailingFile(CONTENT))
        self.assertEqual([self.name], list(self.target.names("")))

    def test_verification_notices_content_that_changed_before_its_encryption(self):
        digest = sha256(CONTENT).digest()
        self.assertFalse(targets.write_verified(self.target, self.name, BytesIO(CONTENT[1:]), digest))
        self.assertTrue(targets.write_verified(self.target, self.name, BytesIO(CONTENT), digest))
        self.assertEqual(digest, sha256(self.read()).digest())

    def test_abandoned_download_leaves_no_thread(self):
        self.assertTrue(CONTENT.startswith(next(self.target.read(self.name))))
        self.assert_threads_end()

    def test_memory_does_not_grow_with_the_file(self):
        content = BytesIO(bytes(48 * CHUNK_BYTES))
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.target.write(self.name, content)
        self.assertEqual(48 * CHUNK_BYTES, sum(map(len, self.target.read(self.name))))
        self.assertLess(tracemalloc.get_traced_memory()[1], 16 * CHUNK_BYTES)

    def test_program_can_exit_during_a_transfer(self):
        program = """if True:
            import itertools, sys
            from twistedetcd.backup.encryption.streaming import stream_through
            from twistedetcd.backup.encryption.loading import load_keys
            chunks = stream_through(load_keys(sys.argv[1])._encrypt, itertools.repeat(bytes(1 << 24)))
            next(chunks)
        """
        done = subprocess.run(
            [sys.executable, "-c", program, self.key.path], capture_output=True, check=False
        )
        self.assertEqual((0, b""), (done.returncode, done.stderr))


@extended
class RefusedThreadTests(SynchronousTestCase):
    def test_file_does_not_count_as_damaged_if_its_decryption_gets_no_thread(self):
        target = load_keys(str(generate_key(self).path)).wrap(DirectoryTarget(Path(self.mktemp())))
        target.write("timeline/file.db", BytesIO(CONTENT))
        refuse_threads(self)
        chunks = Timeline(target, "timeline/", [])._read_file("file.db")
        error = self.assertRaises(OSError, all, chunks)
        self.assertNotIsInstance(error, BackupError)
