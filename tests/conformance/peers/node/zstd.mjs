// Adds the zstd functions that the client expects in node:zlib to Node 20: node --import ./zstd.mjs PROGRAM
import zlib from 'node:zlib'
import { compress, decompress, init } from '@bokuweb/zstd-wasm'

if (!zlib.zstdCompressSync) {
  await init()
  zlib.zstdCompressSync = data => Buffer.from(compress(data))
  zlib.zstdDecompressSync = data => Buffer.from(decompress(data))
}
