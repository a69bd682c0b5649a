// Code shared by the Node peers of the scenario table. Reads commands and prints canonical output lines (see
// tests/conformance/README.md).
import crypto from 'node:crypto'
import readline from 'node:readline'

const DEADLINE_MS = 40_000
let lines = []

/** Adds a line to the response. */
export const say = (...words) => { lines.push(words.join(' ')) }

export const sha256 = bytes => crypto.createHash('sha256').update(bytes).digest('hex')

export async function until (what, done) {
  const deadline = Date.now() + DEADLINE_MS
  while (!(await done())) {
    if (Date.now() > deadline) throw new Error(`no ${what} in time`)
  }
}

/** Decodes a word: `~` is null, and `*N` is the letter x repeated N times. */
export function unshown (word) {
  if (word === '~') return null
  if (word.startsWith('*')) return Buffer.alloc(Number(word.slice(1)), 'x')
  return Buffer.from(word.replace(/%([0-9A-F]{2})/g, (_, hex) => String.fromCharCode(parseInt(hex, 16))), 'latin1')
}

export function shown (bytes) {
  if (bytes === null || bytes === undefined) return '~'
  if (bytes.length > 64) return `*${bytes.length}:${sha256(bytes).slice(0, 8)}`
  return [...bytes].map(byte => /[0-9A-Za-z._-]/.test(String.fromCharCode(byte)) && byte < 128
    ? String.fromCharCode(byte)
    : '%' + byte.toString(16).toUpperCase().padStart(2, '0')).join('')
}

/** Parses the `NAME=VALUE` words. Words that contain `;` are records, not options. */
export function optionsOf (words) {
  return Object.fromEntries(words.filter(word => word.includes('=') && !word.includes(';')).map(word => {
    const at = word.indexOf('=')
    return [word.slice(0, at), word.slice(at + 1)]
  }))
}

/** Handles commands until stdin ends. `named` returns the protocol name of a broker error. */
export async function serve (commands, named) {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    lines = []
    const [word, ...words] = line.split(' ')
    try {
      await (commands[word] ? commands[word](...words) : say('unsupported'))
    } catch (error) {
      const name = named(error)
      const text = [error.message, ...(error.errors ?? []).map(one => one.message)].join(' / ').replaceAll('\n', ' ')
      say(name ? `error ${name}` : `failed ${text}`)
    }
    process.stdout.write(lines.map(line => line + '\n').join('') + '.\n')
  }
  process.exit(0)
}
