//go:build long

package tier

const isLong = true
