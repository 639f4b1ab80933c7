/**
 * Protobuf without its schema: fields by number, in the order in which they were written.
 */

/** @typedef {{ number: number, value: bigint | Uint8Array<ArrayBuffer> }} Field Fixed-width fields are returned as integers too. */

/**
 * The fields of a message, or null if the bytes are not a message.
 * @param {Uint8Array<ArrayBuffer>} message
 * @returns {Field[] | null}
 */
export function fieldsOf(message) {
  /** @type {Field[]} */
  const fields = [];
  const view = new DataView(message.buffer, message.byteOffset, message.byteLength);
  let place = 0;

  function varint() {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = view.getUint8(place++);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) {
        return value;
      }
    }
    throw new RangeError("a number has too many bytes");
  }

  try {
    while (place < message.length) {
      const tag = Number(varint());
      const number = tag >>> 3;
      if (number === 0) {
        return null;
      }
      switch (tag & 7) {
        case 0:
          fields.push({ number, value: varint() });
          break;
        case 1:
          fields.push({ number, value: view.getBigUint64(place, true) });
          place += 8;
          break;
        case 2: {
          const size = Number(varint());
          if (place + size > message.length) {
            return null;
          }
          fields.push({ number, value: message.subarray(place, place + size) });
          place += size;
          break;
        }
        case 5:
          fields.push({ number, value: BigInt(view.getUint32(place, true)) });
          place += 4;
          break;
        default:
          return null;
      }
    }
  } catch (error) {
    if (error instanceof RangeError) {
      return null;
    }
    throw error;
  }
  return fields;
}
