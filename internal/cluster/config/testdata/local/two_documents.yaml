data: /a
---
data: /b
