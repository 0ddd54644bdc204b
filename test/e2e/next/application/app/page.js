import { Made } from './made'

/** Next stores this page as a whole (`cacheHandler`). */
export default function Page() {
  return <Made />
}
