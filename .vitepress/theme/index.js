/** The look of the website: that of VitePress, with the fonts of the system and the colours of the dashboard. */
import Theme from 'vitepress/theme-without-fonts'
import LiveMesh from './LiveMesh.vue'
import './style.css'
import './home.css'

export default {
  extends: Theme,
  enhanceApp: ({ app }) => void app.component('LiveMesh', LiveMesh)
}
