import { Made } from '../../made'

export function generateStaticParams() {
  return [{ id: '1' }]
}

/** Next makes an empty shell for all of these pages during the build, and can make none later. It has the tag `news`. */
export default async function Page({ params }) {
  const made = await Made()
  const { id } = await params
  return (
    <>
      <h1>{id}</h1>
      {made}
    </>
  )
}
