dta: /srv
limits:
  conections: 100
