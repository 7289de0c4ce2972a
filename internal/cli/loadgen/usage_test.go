package loadgen

import (
	"os"
	"testing"
)

func TestMemory(t *testing.T) {
	if _, _, err := (Processes{-1}).Memory(); err == nil {
		t.Error("a process that is not there has memory")
	}
	if now, peak, err := (Processes{os.Getpid()}).Memory(); err != nil || now < 1<<20 || peak < now {
		t.Errorf("this process: %d bytes, %d at most, %v", now, peak, err)
	}
}
