import { cacheTag } from 'next/cache'

/** Tells which process has rendered it, and when. */
export async function Made() {
  'use cache'
  cacheTag('news')
  return <p>{`made by ${process.pid} at ${Date.now()}`}</p>
}
