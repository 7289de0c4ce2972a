package queue

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// lockstep is a connection to a floor that runs only while the generator waits for a reply.
type lockstep struct {
	floor             *floor
	generator         *Generator
	requests, replies bytes.Buffer
	startedAtWaits    []int
}

func (l *lockstep) Write(p []byte) (int, error) { return l.requests.Write(p) }

func (l *lockstep) Read(p []byte) (int, error) {
	if l.replies.Len() == 0 {
		l.startedAtWaits = append(l.startedAtWaits, l.generator.started)
		otherEnd := struct {
			io.Reader
			io.Writer
		}{&l.requests, &l.replies}
		if err := l.floor.serve(otherEnd); !errors.Is(err, io.EOF) {
			return 0, err
		}
	}
	return l.replies.Read(p)
}

func sparseFile(t *testing.T, size int64) *os.File {
	file, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	if err := file.Truncate(size); err != nil {
		t.Fatal(err)
	}
	return file
}

// TestGeneratorAndFloor checks that the generator keeps its depth, and that the floor finds the
// fields of its requests.
func TestGeneratorAndFloor(t *testing.T) {
	for name, load := range map[string]Load{
		"small read":  {Operation: Read, Bytes: SmallBytes},
		"large read":  {Operation: Read, Bytes: LargeBytes},
		"small write": {Operation: Write, Bytes: SmallBytes},
		"large write": {Operation: Write, Bytes: LargeBytes},
		"lookup":      {Operation: Lookup, Files: 1e6},
	} {
		t.Run(name, func(t *testing.T) {
			const count = 7
			load.Depth = 3
			server := &floor{
				file:   sparseFile(t, FileBytes),
				log:    sparseFile(t, 0),
				staged: make([]byte, 0, stagingBytes),
			}
			conn := &lockstep{floor: server}
			conn.generator = ConnectFloor(conn, load)

			if err := conn.generator.RunCount(count); err != nil {
				t.Fatal(err)
			}
			if want := []int{3, 6, count}; !slices.Equal(conn.startedAtWaits, want) {
				t.Errorf("the generator waited after %v requests, want %v", conn.startedAtWaits, want)
			}

			var want []byte
			if load.Operation == Write {
				want = bytes.Repeat(conn.generator.data, count)
			}
			logged, err := os.ReadFile(server.log.Name())
			if err != nil || !bytes.Equal(logged, want) {
				t.Errorf("the log has %d bytes and error %v, want the %d bytes written", len(logged), err, len(want))
			}
		})
	}
}
