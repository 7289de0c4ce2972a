//go:build !long

package tier

const isLong = false
