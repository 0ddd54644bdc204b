import { connection } from 'next/server'
import { Suspense } from 'react'

/** Each request renders this page, and only the result of `made` is stored (`cacheHandlers.remote`). */
export default function Page() {
  return (
    <Suspense>
      <Live />
    </Suspense>
  )
}

async function Live() {
  await connection()
  return <p>{await made()}</p>
}

async function made() {
  'use cache: remote'
  return `made by ${process.pid} at ${Date.now()}`
}
