import { connection } from 'next/server'
import { Suspense } from 'react'
import { Made } from '../made'

/** Each request renders this page, and only `Made` is stored (`cacheHandlers`). */
export default function Page() {
  return (
    <Suspense>
      <Live />
    </Suspense>
  )
}

async function Live() {
  await connection()
  return <Made />
}
