/** The look of the website: that of VitePress, with the fonts of the system and the colours of the dashboard. */
import Theme from 'vitepress/theme-without-fonts'
import './style.css'

export default Theme
