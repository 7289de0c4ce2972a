package quarantine

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"time"
)

// The file has a record in JSON and then room for a traceback, each padded with zeros. It is not
// synced, because the page cache outlives a process.
const (
	recordBytes    = 32 << 10
	tracebackBytes = 16 << 10
)

// record is what a process leaves to the next one.
type record struct {
	Release string             `json:"release"`
	Crashes map[string]crashes `json:"crashes"` // by job
	Suspect suspect            `json:"suspect,omitzero"`
}

type crashes struct {
	Count int       `json:"count"`
	Last  time.Time `json:"last"`
}

// suspect is a running job during which the memory has grown steeply.
type suspect struct {
	Job string `json:"job"`
	// OOMKills is the kernel's count when the process was last known to be alive in that Boot.
	Boot     string `json:"boot"`
	OOMKills uint64 `json:"oom_kills"`
}

// readFile returns the record and the traceback that the previous process has left. It returns zero
// values if the file is missing or damaged, which is evidence of nothing.
func readFile(path string) (previous record, traceback []byte) {
	file, err := os.Open(path)
	if err != nil {
		return record{}, nil
	}
	defer file.Close()

	content := make([]byte, recordBytes+tracebackBytes)
	_, _ = io.ReadFull(file, content) // a full disk may have cut the padding short
	if err := json.Unmarshal(unpad(content[:recordBytes]), &previous); err != nil {
		return record{}, nil
	}
	return previous, unpad(content[recordBytes:])
}

func unpad(padded []byte) []byte { return bytes.TrimRight(padded, "\x00") }

// openFile saves the record, and directs the runtime's next traceback to the file.
func (g *Guard) openFile() {
	file, err := os.OpenFile(g.cfg.Path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		g.warn(err)
		return
	}

	g.file = file
	g.save()
	g.warn(captureTraceback(file))
}

// captureTraceback clears the file's room for a traceback, and has the runtime write its next one
// there. Writing the zeros allocates the space while the disk still has it.
func captureTraceback(file *os.File) error {
	if err := file.Truncate(recordBytes + tracebackBytes); err != nil {
		return err
	}
	if _, err := file.WriteAt(make([]byte, tracebackBytes), recordBytes); err != nil {
		return err
	}

	// The runtime writes at the file's current offset.
	if _, err := file.Seek(recordBytes, io.SeekStart); err != nil {
		return err
	}

	if err := showLabels(); err != nil {
		return err
	}
	return debug.SetCrashOutput(file, debug.CrashOptions{})
}

// closeFile closes the file, and makes the runtime close its own duplicate of the descriptor.
func (g *Guard) closeFile() {
	if g.file == nil {
		return
	}
	g.warn(debug.SetCrashOutput(nil, debug.CrashOptions{}))
	g.warn(g.file.Close())
	g.file = nil
}

func (g *Guard) save() {
	if g.file != nil {
		g.warn(g.record.write(g.file))
	}
}

// write overwrites the record in the file. The padding erases the end of a longer record.
func (r *record) write(file *os.File) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if len(text) > recordBytes {
		return fmt.Errorf("the file has no room for %d jobs", len(r.Crashes))
	}

	padded := make([]byte, recordBytes)
	copy(padded, text)
	_, err = file.WriteAt(padded, 0)
	return err
}

// warn logs err, unless it is nil.
func (g *Guard) warn(err error) {
	if err != nil {
		g.cfg.Log.Warn("failed to keep the record of crashed jobs", "file", g.cfg.Path, "err", err)
	}
}
