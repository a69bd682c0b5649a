// Loads the scripts of the pages after the first paint, which would else wait for them on a machine with few cores.

requestAnimationFrame(() => setTimeout(() => import("/assets/main.js")));
