/** The parts of the benchmark. Each gets warm pods of one contender, and returns that contender's row of its tables. */
import type { Pod } from './deployment.ts'
import {
  begunIn,
  type Figures,
  latencyFigures,
  type Result,
  servedPerS,
  slowRequestFigures,
  slowWriteFigures
} from './figures.ts'
import type { PartName } from './options.ts'
import type { Measured, Rig } from './rig.ts'

// A load is a share of the quota. A lead-in has the load of the measurement that follows it, and is not measured.
const STEADY = { loads: [0.3, 0.6, 0.85], leadInMs: 2_000, measureMs: 15_000 }
const OVERLOAD = { load: 0.5, slowPodLoad: 1.5, leadInMs: 10_000, measureMs: 20_000 }
const CALIBRATION = { load: 0.65, leadInMs: 2_000, measureMs: 6_000 }
const JOIN = { pods: 2, leadInMs: 5_000, measureMsMin: 40_000 }
const DEPLOY = { load: 0.6, leadInMs: 5_000, preStopMs: 5_000 }
/** When the last keys have moved, the pods still refill and revalidate their near copies. */
const AFTER_MOVE_MS = 15_000

export const PARTS: Record<PartName, (rig: Rig) => Promise<Result[]>> = {
  steady,
  overload: rig => overloadOnePod(rig, true),
  'overload-uncached': rig => overloadOnePod(rig, false),
  'join-120': rig => join(rig, 1.2),
  'join-90': rig => join(rig, 0.9),
  deploy
}

async function steady(rig: Rig): Promise<Result[]> {
  const { deployment, traffic } = rig
  const stream = traffic.toAll(rig.nominalPerS(Math.min(...STEADY.loads)))
  const steps = []
  for (const load of STEADY.loads) {
    stream.perS = rig.nominalPerS(load)
    await rig.wait(STEADY.leadInMs)
    steps.push({ load, measured: await rig.measureQuota(STEADY.measureMs, deployment.serving) })
  }
  await traffic.stop()

  return steps.map(({ load, measured }) => ({
    title: `steady load of ${percent(load)}`,
    figures: {
      'served/s': servedPerS(measured, traffic.outcomes),
      '% of quota': 100 * measured.quotaShare,
      ...latencyFigures(begunIn(measured, traffic.outcomes)),
      ...rig.faultFigures(measured)
    }
  }))
}

async function overloadOnePod(rig: Rig, usesCache: boolean): Promise<Result[]> {
  const { deployment, traffic } = rig
  const [slowPod, ...healthyPods] = deployment.serving as [Pod, ...Pod[]]
  await slowPod.proxy.openAllConnections()
  traffic.toAll(rig.nominalPerS(OVERLOAD.load))
  traffic.toOne(slowPod, rig.nominalPerS(OVERLOAD.slowPodLoad - OVERLOAD.load, 1), usesCache)
  await rig.wait(OVERLOAD.leadInMs)
  const measured = await rig.measureQuota(OVERLOAD.measureMs, healthyPods)
  await traffic.stop()

  const ofSlowPod = traffic.outcomes.filter(({ pod }) => pod === slowPod)
  const ofHealthyPods = begunIn(measured, traffic.outcomes).filter(({ pod }) => pod !== slowPod)
  const figures = {
    '% of quota': 100 * measured.quotaShare,
    ...latencyFigures(ofHealthyPods),
    ...slowWriteFigures(ofHealthyPods),
    'slow pod served/s': servedPerS(measured, ofSlowPod),
    ...rig.faultFigures(measured, ofHealthyPods)
  }
  const cause = `requests that ${usesCache ? 'use' : 'do not use'} the cache`
  return [{ title: `the healthy pods, while one is overloaded by ${cause}`, figures }]
}

/** An autoscaler reacts to the CPU time that pods really use. So this load is not nominal, but calibrated. */
async function join(rig: Rig, load: number): Promise<Result[]> {
  const { deployment, traffic } = rig
  const stream = traffic.toAll(rig.nominalPerS(CALIBRATION.load))
  await rig.wait(CALIBRATION.leadInMs)
  const calibration = await rig.measureQuota(CALIBRATION.measureMs, deployment.serving)
  const capacityPerS = servedPerS(calibration, traffic.outcomes) / calibration.quotaShare
  // A short calibration on a busy machine may see no response at all.
  if (capacityPerS > 0) stream.perS = load * capacityPerS
  await rig.wait(JOIN.leadInMs)
  const shortest = rig.wait(JOIN.measureMsMin)
  const untilKeys = await rig.measure(async () => {
    await deployment.add(JOIN.pods)
    await deployment.waitForKeys()
  })
  const after = await rig.measure(() => Promise.all([shortest, rig.wait(AFTER_MOVE_MS)]))
  await traffic.stop()

  const figures = {
    'offered/s': stream.perS,
    'keys s': secondsOf(untilKeys),
    ...transitionFigures(rig, combined(untilKeys, after), deployment.serving.slice(-JOIN.pods))
  }
  return [{ title: `${JOIN.pods} pods join at a load of ${percent(load)}`, figures }]
}

async function deploy(rig: Rig): Promise<Result[]> {
  const { deployment, traffic, options } = rig
  traffic.toAll(rig.nominalPerS(DEPLOY.load))
  await rig.wait(DEPLOY.leadInMs)
  const rollout = await rig.measure(() => deployment.replaceAll(DEPLOY.preStopMs * options.timeScale))
  const after = await rig.measure(() => rig.wait(AFTER_MOVE_MS))
  await traffic.stop()

  const figures = {
    'deploy s': secondsOf(rollout),
    ...transitionFigures(rig, combined(rollout, after), deployment.serving)
  }
  return [{ title: `a rolling deploy at a load of ${percent(DEPLOY.load)}`, figures }]
}

function transitionFigures(rig: Rig, measured: Measured, newPods: readonly Pod[]): Figures {
  const { outcomes } = rig.traffic
  return {
    'ready s': Math.max(...newPods.map(pod => pod.readyAfterMs)) / 1_000,
    'measured s': secondsOf(measured),
    ...latencyFigures(begunIn(measured, outcomes)),
    ...slowRequestFigures(measured, outcomes),
    ...rig.faultFigures(measured)
  }
}

function combined(first: Measured, second: Measured): Measured {
  return { fromMs: first.fromMs, toMs: second.toMs, reloads: first.reloads + second.reloads }
}

function secondsOf({ fromMs, toMs }: Measured): number {
  return (toMs - fromMs) / 1_000
}

function percent(share: number): string {
  return `${Math.round(100 * share)} %`
}
