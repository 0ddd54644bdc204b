<!--
  The dashboard of the mesh that runs in the browser. The simulation costs CPU time, so its frame exists only while the
  visitor can see it. A visitor who prefers reduced motion starts it by hand.
-->
<script setup>
import { withBase } from 'vitepress'
import { onMounted, onUnmounted, ref, useTemplateRef } from 'vue'

const box = useTemplateRef('box')
const isWanted = ref(true)
const isInView = ref(false)
const isTabVisible = ref(true)
/** The box keeps the height of the dashboard when the frame is removed, so that the page does not jump. */
const height = ref()
let viewObserver

onMounted(() => {
  isWanted.value = !matchMedia('(prefers-reduced-motion: reduce)').matches
  viewObserver = new IntersectionObserver(entries => {
    isInView.value = entries.at(-1).isIntersecting
  })
  viewObserver.observe(box.value)
  noteTab()
  document.addEventListener('visibilitychange', noteTab)
})

onUnmounted(() => {
  viewObserver.disconnect()
  document.removeEventListener('visibilitychange', noteTab)
})

function noteTab() {
  isTabVisible.value = !document.hidden
}

/** The frame grows with the dashboard, so only the page scrolls. The observer belongs to the frame, and ends with it. */
function followHeight({ target: { contentWindow: frame } }) {
  const { body } = frame.document
  new frame.ResizeObserver(() => {
    if (body.offsetHeight > 0) height.value = `${body.offsetHeight + 1}px`
  }).observe(body)
}
</script>

<template>
  <div class="live-mesh">
    <div class="bar">
      <span>It runs only while it is in view.</span>
      <button type="button" @click="isWanted = !isWanted">{{ isWanted ? 'Stop the mesh' : 'Start the mesh' }}</button>
    </div>
    <div ref="box" class="box" :class="{ stopped: !isWanted }" :style="{ height: isWanted ? height : undefined }">
      <iframe
        v-if="isWanted && isInView && isTabVisible"
        :src="withBase('/live/index.html')"
        title="The dashboard of a mesh"
        @load="followHeight"
      />
    </div>
  </div>
</template>

<style scoped>
.live-mesh {
  margin-top: 24px;
  overflow: hidden;
  border: 1px solid var(--vp-c-divider);
  border-radius: 12px;
}

.bar {
  display: flex;
  justify-content: space-between;
  gap: 16px;
  padding: 8px 16px;
  background: var(--vp-c-bg-alt);
  color: var(--vp-c-text-2);
  font-size: 14px;
}

button {
  color: var(--vp-c-brand-1);
  font: inherit;
  font-weight: 600;
  white-space: nowrap;
}

.box {
  height: 900px;
}

.box.stopped {
  height: 0;
}

iframe {
  display: block;
  width: 100%;
  height: 100%;
  border: 0;
}
</style>
