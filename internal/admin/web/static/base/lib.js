// The libraries in lib/ define globals. This module gives them names that others can import.

export const { render, createContext } = window.preact;
export const { useContext, useEffect, useId, useLayoutEffect, useMemo, useRef, useState } = window.preactHooks;
export const html = window.htm.bind(window.preact.h);
export const uPlot = window.uPlot;
