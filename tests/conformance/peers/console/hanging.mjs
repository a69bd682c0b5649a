// Leaves a hanging transaction in a partition, by writing a transactional batch that no coordinator knows. The broker
// must have transaction.partition.verification.enable=false.

import { once } from "node:events";
import { connect } from "node:net";

const int = (bytes, value) => Buffer.from(BigInt.asUintN(8 * bytes, BigInt(value)).toString(16).padStart(2 * bytes, "0"), "hex");
const join = (...parts) => Buffer.concat(parts);
const sized = (bytes, data) => join(int(bytes, data.length), Buffer.from(data));

function crc32c(data) {
  let crc = ~0;
  for (const byte of data) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit += 1) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  return ~crc;
}

/** Returns a transactional record batch with the one value "x". */
function batch(producerId, timestamp) {
  const record = Buffer.from([14, 0, 0, 0, 1, 2, 120, 0]);
  const checked = join(int(2, 0x10), int(4, 0), int(8, timestamp), int(8, timestamp), int(8, producerId), int(2, 0), int(4, 0), int(4, 1), record);
  return join(int(8, 0), sized(4, join(int(4, -1), int(1, 2), int(4, crc32c(checked)), checked)));
}

/** Writes to partition 0 of `topic` as a SASL/PLAIN user. Returns the error code of the Produce response. */
export async function writeHangingTransaction(address, { user, password, topic, producerId, timestamp }) {
  const [host, port] = address.split(":");
  const socket = connect(port, host);
  const request = async (key, version, ...body) => {
    socket.write(sized(4, join(int(2, key), int(2, version), int(4, 1), sized(2, "test"), ...body)));
    let response = Buffer.alloc(0);
    while (response.length < 4 || response.length < 4 + response.readInt32BE()) response = join(response, (await once(socket, "data"))[0]);
    return response;
  };
  await request(17, 1, sized(2, "PLAIN"));
  await request(36, 0, sized(4, `\0${user}\0${password}`));
  const partition = join(int(4, 0), sized(4, batch(producerId, timestamp)));
  const response = await request(0, 7, sized(2, "lost"), int(2, -1), int(4, 30_000), int(4, 1), sized(2, topic), int(4, 1), partition);
  socket.destroy();
  return response.readInt16BE(22 + topic.length);
}
