//go:build !linux

package main

// prepareProcess has nothing to do where no node can run.
func prepareProcess() {}
