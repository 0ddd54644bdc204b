/**
 * Escapes untrusted text, such as keys, hosts and errors. A line break in it could forge a log line, and other control
 * characters could change what a terminal shows.
 */

/** Replaces control characters and line breaks by their escapes. */
export function printable(text: string): string {
  return text.replace(/[\p{Cc}\p{Zl}\p{Zp}]/gu, character =>
    character === '\n' ? String.raw`\n` : `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`
  )
}
