/**
 * `GEOADD`, `GEOSEARCH` and their relatives. A place is a member of a sorted set. Its score is a geohash, which
 * interleaves 26 bits of each coordinate.
 */
import { store } from './combined-sets.ts'
import { keyOf } from './keys.ts'
import { NO_LIST, Refusal, type Reply, Score } from './replies.ts'
import {
  countAtLeast,
  numberOf,
  type Options,
  optionsIn,
  type Request,
  type Session,
  SYNTAX_ERROR,
  wordOf
} from './session.ts'
import { change } from './strings.ts'

type Point = readonly [longitude: number, latitude: number]

const LONGITUDE_MAX = 180
/** The limit of the Web Mercator projection, as in Redis. */
const LATITUDE_MAX = 85.05112878
const CELLS = 2 ** 26
const EARTH_RADIUS_M = 6372797.560856
const UNITS_M: ReadonlyMap<string, number> = new Map([
  ['M', 1],
  ['KM', 1_000],
  ['FT', 0.3048],
  ['MI', 1609.34]
])
const LETTERS = '0123456789bcdefghjkmnpqrstuvwxyz'

function scoreOf([longitude, latitude]: Point, latitudeMax = LATITUDE_MAX): number {
  const cellOf = (angle: number, most: number): number => Math.floor(((angle + most) / (2 * most)) * CELLS)
  const x = cellOf(longitude, LONGITUDE_MAX)
  const y = cellOf(latitude, latitudeMax)
  let score = 0
  for (let bit = 25; bit >= 0; bit--) score = score * 4 + ((x >> bit) & 1) * 2 + ((y >> bit) & 1)
  return score
}

/** The middle of the cell. */
function pointOf(score: number): Point {
  let x = 0
  let y = 0
  for (let bit = 1; bit < CELLS; bit *= 2) {
    const pair = Math.floor(score / bit / bit) % 4
    x += (pair >> 1) * bit
    y += (pair & 1) * bit
  }
  const middleOf = (cell: number, most: number): number =>
    (-most + (cell / CELLS) * 2 * most + (-most + ((cell + 1) / CELLS) * 2 * most)) / 2
  return [middleOf(x, LONGITUDE_MAX), middleOf(y, LATITUDE_MAX)]
}

function metresBetween([aLongitude, aLatitude]: Point, [bLongitude, bLatitude]: Point): number {
  const radians = (angle: number): number => angle * (Math.PI / 180)
  const a = radians(aLatitude)
  const b = radians(bLatitude)
  const u = Math.sin((b - a) / 2)
  const v = Math.sin((radians(bLongitude) - radians(aLongitude)) / 2)
  return 2 * EARTH_RADIUS_M * Math.asin(Math.sqrt(u * u + Math.cos(a) * Math.cos(b) * v * v))
}

function pointFrom(given: Request): Point {
  const [longitude, latitude] = given.map(each => numberOf(each)) as [number, number]
  if (Math.abs(longitude) <= LONGITUDE_MAX && Math.abs(latitude) <= LATITUDE_MAX) return [longitude, latitude]
  throw new Refusal(`ERR invalid longitude,latitude pair ${longitude.toFixed(6)},${latitude.toFixed(6)}`)
}

function unitOf(given: Buffer | undefined): number {
  const unit = UNITS_M.get(wordOf(given))
  if (unit !== undefined) return unit
  throw new Refusal('ERR unsupported unit provided. please use M, KM, FT, MI')
}

/** A radius, or a width and a height. */
function lengthsOf(given: Request, ...names: readonly string[]): readonly number[] {
  const lengths = names.map((name, i) => numberOf(given[i], `ERR need numeric ${name}`))
  if (lengths.every(length => length >= 0)) return lengths
  throw new Refusal(`ERR ${names.toReversed().join(' or ')} cannot be negative`)
}

/** `GEOADD` is a `ZADD` with other scores. */
export function addPlaces(session: Session, [, name, ...given]: Request): Promise<Reply> {
  const first = given.findIndex(word => !['NX', 'XX', 'CH'].includes(wordOf(word)))
  const words = given.slice(0, first)
  const places = given.slice(first)
  if (first === -1 || places.length % 3 > 0) throw new Refusal(SYNTAX_ERROR)
  const pairs: Buffer[] = []
  for (let i = 0; i < places.length; i += 3)
    pairs.push(Buffer.from(String(scoreOf(pointFrom(places.slice(i, i + 2))))), places[i + 2] as Buffer)
  return change(session, [Buffer.from('ZADD'), name as Buffer, ...words, ...pairs], 'ZADD')
}

async function pointsOf({ cache }: Session, [, name, ...members]: Request): Promise<readonly (Point | undefined)[]> {
  if (members.length === 0) return []
  const scores = await cache.apply(keyOf(name as Buffer), 'ZMSCORE', ...members)
  return scores.map(score => (score === null ? undefined : pointOf(Number(score))))
}

export async function listPoints(session: Session, request: Request): Promise<Reply> {
  return (await pointsOf(session, request)).map(point => (point === undefined ? NO_LIST : shown(point)))
}

/** `GEOHASH` encodes 55 bits, of which the last three are always 0. Unlike a score, it covers latitudes up to ±90. */
export async function listHashes(session: Session, request: Request): Promise<Reply> {
  return (await pointsOf(session, request)).map(point => {
    if (point === undefined) return null
    const bits = BigInt(scoreOf(point, 90))
    const letters = Array.from({ length: 10 }, (_, i) => LETTERS[Number((bits >> BigInt(47 - 5 * i)) & 31n)])
    return `${letters.join('')}0`
  })
}

export async function measure(session: Session, request: Request): Promise<Reply> {
  const unit = request.length > 4 ? unitOf(request[4]) : 1
  if (request.length > 5) throw new Refusal(SYNTAX_ERROR)
  const [a, b] = await pointsOf(session, request.slice(0, 4))
  return a === undefined || b === undefined ? null : (metresBetween(a, b) / unit).toFixed(4)
}

/** As many digits as Redis writes. */
function shown(point: Point): Reply {
  return point.map(angle => new Score(angle.toFixed(17).replace(/\.?0+$/, '')))
}

interface Found {
  readonly member: Buffer
  readonly score: number
  readonly point: Point
  /** In the unit of the search. */
  readonly distance: number
}

const OPTIONS = { ASC: 0, DESC: 0, COUNT: 1, ANY: 0, WITHCOORD: 0, WITHDIST: 0, WITHHASH: 0 }
const AREA = { FROMMEMBER: 1, FROMLONLAT: 2, BYRADIUS: 2, BYBOX: 3 }

/** `GEOSEARCH`. It looks at all places of the key. */
export async function search(session: Session, [, name, ...given]: Request): Promise<Reply> {
  const options = optionsIn(given, { ...AREA, ...OPTIONS })
  return repliesOf(await placesIn(session, name as Buffer, options), options)
}

function repliesOf(found: readonly Found[], options: Options): Reply {
  if (!['WITHDIST', 'WITHHASH', 'WITHCOORD'].some(word => options.has(word))) return found.map(({ member }) => member)
  return found.map(({ member, score, point, distance }) => [
    member,
    ...(options.has('WITHDIST') ? [distance.toFixed(4)] : []),
    ...(options.has('WITHHASH') ? [score] : []),
    ...(options.has('WITHCOORD') ? [shown(point)] : [])
  ])
}

export async function storeSearch(session: Session, [, target, name, ...given]: Request): Promise<Reply> {
  const options = optionsIn(given, { ...AREA, ASC: 0, DESC: 0, COUNT: 1, ANY: 0, STOREDIST: 0 })
  return storePlaces(session, target as Buffer, await placesIn(session, name as Buffer, options), options)
}

function storePlaces(session: Session, target: Buffer, found: readonly Found[], options: Options) {
  const isDistance = options.has('STOREDIST')
  const pairs = found.flatMap(({ member, score, distance }) => [String(isDistance ? distance : score), member])
  return store(session, target, 'ZADD', pairs)
}

/** `GEORADIUS` and `GEORADIUSBYMEMBER`, the older forms of `GEOSEARCH`. `from` says where the centre comes from. */
export function searchAround(from: 'FROMLONLAT' | 'FROMMEMBER') {
  return async (session: Session, [, name, ...given]: Request, command: string): Promise<Reply> => {
    const size = AREA[from]
    const stores = command.endsWith('_RO') ? {} : { STORE: 1, STOREDIST: 1 }
    const options = new Map(optionsIn(given.slice(size + 2), { ...OPTIONS, ...stores }))
    options.set(from, given.slice(0, size)).set('BYRADIUS', given.slice(size, size + 2))
    const target = (options.get('STOREDIST') ?? options.get('STORE'))?.at(-1)
    const found = await placesIn(session, name as Buffer, options)
    return target === undefined ? repliesOf(found, options) : storePlaces(session, target, found, options)
  }
}

/** The places of a key in the area that the options describe. */
async function placesIn({ cache }: Session, name: Buffer, options: Options): Promise<readonly Found[]> {
  const members = (await cache.apply(keyOf(name), 'ZRANGE', 0, -1, 'WITHSCORES')) as readonly [Buffer, string][]
  const places = members.map(([member, score]) => ({ member, score: Number(score), point: pointOf(Number(score)) }))
  const centre = centreOf(places, options)
  const { isWithin, unit } = areaOf(options)
  const limit = options.get('COUNT')?.at(-1)
  const count = limit && countAtLeast(1, limit, 'ERR COUNT must be > 0')
  if (options.has('ANY') && count === undefined) throw new Refusal('ERR the ANY argument requires COUNT argument')
  const found = places
    .filter(({ point }) => isWithin(centre, point))
    .map(place => ({ ...place, distance: metresBetween(centre, place.point) / unit }))
  const isSorted = options.has('ASC') || options.has('DESC') || (count !== undefined && !options.has('ANY'))
  if (isSorted) found.sort((a, b) => (options.has('DESC') ? b.distance - a.distance : a.distance - b.distance))
  return found.slice(0, count)
}

function centreOf(places: readonly Pick<Found, 'member' | 'point'>[], options: Options): Point {
  const point = options.get('FROMLONLAT')
  const name = options.get('FROMMEMBER')?.[0]
  if ((point === undefined) === (name === undefined))
    throw new Refusal('ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for geosearch')
  if (point !== undefined) return pointFrom(point)
  const place = places.find(({ member }) => member.equals(name as Buffer))
  if (place === undefined && places.length > 0) throw new Refusal('ERR could not decode requested zset member')
  return place?.point ?? [0, 0]
}

function areaOf(options: Options): { isWithin(centre: Point, point: Point): boolean; readonly unit: number } {
  const circle = options.get('BYRADIUS')
  const box = options.get('BYBOX')
  if ((circle === undefined) === (box === undefined))
    throw new Refusal('ERR exactly one of BYRADIUS and BYBOX can be specified for geosearch')
  if (circle !== undefined) {
    const [radius = 0] = lengthsOf(circle, 'radius')
    const unit = unitOf(circle[1])
    return { unit, isWithin: (centre, point) => metresBetween(centre, point) <= radius * unit }
  }
  const [width = 0, height = 0] = lengthsOf(box as Request, 'width', 'height')
  const unit = unitOf(box?.[2])
  return {
    unit,
    isWithin: (centre, point) => {
      const corner: Point = [centre[0], point[1]]
      return metresBetween(centre, corner) <= (height * unit) / 2 && metresBetween(point, corner) <= (width * unit) / 2
    }
  }
}
