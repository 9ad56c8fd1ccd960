// Keys and values are held as byte strings, with one character per byte, as atob() returns them.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const hexByte = (char) => char.charCodeAt(0).toString(16).padStart(2, "0");

export const fromBase64 = (text = "") => atob(text);
export const fromText = (text) => Array.from(new TextEncoder().encode(text), (b) => String.fromCharCode(b)).join("");
export const toHex = (data) => Array.from(data, (char, at) => hexByte(char) + (at % 16 === 15 ? "\n" : " ")).join("");
export const escapeBytes = (data, pattern, mark) => data.replace(pattern, (char) => mark + hexByte(char));

export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error("Enter pairs of hexadecimal digits.");
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** Decode UTF-8, or return null if it is not valid. */
export function decodeUTF8(data) {
  try {
    return decoder.decode(Uint8Array.from(data, (char) => char.charCodeAt(0)));
  } catch {
    return null;
  }
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what marks data as binary
const BINARY = /[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|\r(?!\n)/;

/** Decode text for display, or return null for binary data. */
export const toText = (data) => (BINARY.test(data) ? null : decodeUTF8(data));

/** Indent JSON token by token, since parsing would round large numbers.  Return null for other data. */
export function toJSON(data) {
  const text = toText(data) ?? "";
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newline = (change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, 40))}`;
  };
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    return token === "," ? `,${newline(0)}` : token === ":" ? ": " : token.trim();
  });
}

// Control characters, and every space but a single one between other characters.
const INVISIBLE = /\p{C}|(?! )\p{Z}|^ +| +$| {2,}/gu;

/** Format a key, escaping binary and invisible characters.  A long key loses its middle, since keys often differ only at the end. */
export function label(data, most = 300) {
  const readable = toText(data) ?? escapeBytes(data, /[^ -~]/g, "\\x");
  const text = readable.replace(INVISIBLE, (chars) => escapeBytes(fromText(chars), /./gs, "\\x"));
  return text.length > most ? `${text.slice(0, most / 2)}…${text.slice(-most / 2)}` : text;
}

// The gateway sends 64-bit integers as strings, and omits zeros.
export const int = (value) => Number(value ?? 0);
export const number = (value) => int(value).toLocaleString("en", { maximumFractionDigits: 1 });
export const count = (value, noun) => `${number(value)} ${noun}${int(value) === 1 ? "" : "s"}`;
export const hexID = (id) => BigInt(id ?? 0).toString(16);

/** Format a lease's ID as etcdctl does.  The padding tells it from a decimal ID. */
export const leaseID = (id) => (BigInt(id) < 0 ? `-${hexID(id).slice(1).padStart(15, "0")}` : hexID(id).padStart(16, "0"));

/** Format a local time so that it can be pasted into the commands, such as "2026-03-01 13:05:00 UTC+1". */
export function time(ms) {
  if (!ms) return "time unknown";
  const offset = -new Date(int(ms)).getTimezoneOffset(), minutes = Math.abs(offset) % 60;
  const local = new Date(int(ms) + offset * 60000).toISOString().slice(0, 19).replace("T", " ");
  const hours = offset ? (offset < 0 ? "-" : "+") + Math.floor(Math.abs(offset) / 60) : "";
  return `${local} UTC${hours}${minutes ? `:${minutes}` : ""}`;
}

export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(int(bytes), 1)) / 3));
  return `${number(int(bytes) / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}
