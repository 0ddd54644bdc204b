/**
 * The scores of weighted rendezvous (highest random weight) hashing. Each member has a pseudorandom *draw* for each
 * partition, which its weight turns into a score. The members with the highest scores hold the partition.
 *
 * A draw depends only on the member and the partition. A member that joins therefore takes only the partitions for
 * which it scores highest, and one that leaves gives up only its own. No coordination is needed, because the same
 * members always produce the same result.
 *
 * The table compares this with other methods, for 10 and for 32 equal members. Values are means over 20 sets of
 * members. The moves on a join or a leave are multiples of the minimum possible.
 *
 *                                fullest / mean   worst set     join       leave     build, ms   lookup, ns
 *     ring, 150 points a member     1.13  1.16    1.25  1.20   1.0  1.0   1.0  1.0   0.4   1.3   195   214
 *     ring over partitions          1.13  1.16    1.25  1.20   1.0  1.0   1.0  1.0   0.8   1.7   101   101
 *     jump hash                     1.01  1.01    1.01  1.02   1.0  1.0   1.8  2.0      none     142   157
 *     jump hash over partitions     1.04  1.09    1.06  1.19   1.0  1.0   1.8  2.0   0.7   0.9   101   101
 *     this file, primaries only     1.04  1.10    1.06  1.14   1.0  1.0   1.0  1.0   4.1   6.7   103   103
 *     this file, three backups      1.04  1.10    1.06  1.14   1.0  1.0   1.0  1.0   8.6  12.7   106   106
 *
 * A ring is less even. Jump hash is the most even, but it numbers the members, and only the last number can be removed.
 * When a member leaves, another one has to take its number and move too, and all members would have to agree on which.
 *
 * Nearly all the time of a lookup goes into hashing the key.
 *
 * Members win in proportion to their weight. Let u be uniform in (0, 1). Then member m has the highest weight / -ln(u)
 * with probability weight(m) / sum of weights.
 *
 * `Math.log` may differ in the last digit between engines or CPUs, which would make members disagree on primaries. The
 * logarithm is therefore computed here from the four basic operations, which the language defines to the bit. Equal
 * weights do not need it, because -1 / ln(u) rises with u.
 */

/**
 * The draw of a member for a partition: 32 well mixed bits as an unsigned integer. `idLow` and `idHigh` are the hash of
 * the member's id. Two members have the same draw in about one of ten thousand tables, and their ids break the tie.
 */
export function drawOf(idLow: number, idHigh: number, partition: number): number {
  return mix(idHigh ^ mix(idLow ^ Math.imul(partition + 1, 0x9e3779b1)))
}

/** The score of a member: its draw, adjusted for its weight. The highest score wins. */
export function weigh(draw: number, weight: number): number {
  return weight / -lnOfDraw(draw)
}

/** Spreads every bit of a word over the whole word, with the finaliser of MurmurHash3. */
function mix(word: number): number {
  let h = word ^ (word >>> 16)
  h = Math.imul(h, 0x85ebca6b)
  h ^= h >>> 13
  h = Math.imul(h, 0xc2b2ae35)
  return (h ^ (h >>> 16)) >>> 0
}

/**
 * The natural logarithm of a draw, taken as a fraction in (0, 1). Powers of two are factored out, and the remainder in
 * [√½, √2) goes through the series of artanh.
 */
function lnOfDraw(draw: number): number {
  let power = 0
  let fraction = (draw + 0.5) / 0x100000000
  while (fraction < Math.SQRT1_2) {
    fraction *= 2
    power -= 1
  }
  const s = (fraction - 1) / (fraction + 1)
  const square = s * s
  // The series is unrolled, so that its constants are divided once and not for each draw.
  let sum = (1 / 21) * square + 1 / 19
  sum = sum * square + 1 / 17
  sum = sum * square + 1 / 15
  sum = sum * square + 1 / 13
  sum = sum * square + 1 / 11
  sum = sum * square + 1 / 9
  sum = sum * square + 1 / 7
  sum = sum * square + 1 / 5
  sum = sum * square + 1 / 3
  sum = sum * square + 1
  return power * Math.LN2 + 2 * s * sum
}
