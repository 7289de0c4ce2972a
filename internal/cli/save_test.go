package cli

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/volume/backup"
)

// stream builds a backup of an empty volume in the format of package backup. It is longer than one
// HTTP chunk.
func stream(t *testing.T, volume string, since, index uint64) []byte {
	t.Helper()
	record := func(b []byte, kind byte, body []byte) []byte {
		head := binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(body)))
		sum := crc32.Checksum(append(head[:5:5], body...), crc32.MakeTable(crc32.Castagnoli))
		return append(append(b, binary.BigEndian.AppendUint32(head, sum)...), body...)
	}
	header, err := json.Marshal(backup.Header{Format: 1, Cluster: strings.Repeat("long", 2<<10), Volume: volume, VolumeID: 1, Since: since, Begun: began, Exports: []string{"/srv/home", "/srv/data"}})
	if err != nil {
		t.Fatal(err)
	}
	b := record([]byte("Holdfast backup 1\n"), 'H', header)
	var end []byte
	end = binary.BigEndian.AppendUint64(end, index)
	end = binary.BigEndian.AppendUint64(end, uint64(began.UnixNano()))
	end = binary.BigEndian.AppendUint64(end, 0)
	sum := sha256.Sum256(append(b[:len(b):len(b)], end...))
	b = record(b, 'E', append(end, sum[:]...))
	if _, err := backup.Verify(strings.NewReader(string(b))); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestSave(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	dir := filepath.Join(t.TempDir(), "001")
	f.saved = stream(t, "main", 0, 100)
	s.run(ExitUsage, "volume", "save", "main", dir+"/") // its disk may not be mounted
	s.run(ExitUsage, "volume", "save", "main", filepath.Join(dir, "one.holdfast"))
	s.run(ExitUsage, "volume", "save", "main", dir) // the same without a slash
	s.run(ExitOK, "volume", "save", "main", dir+"/", "--mkdir")
	incremental := stream(t, "main", 100, 250) // as an earlier build wrote it
	if _, err := backup.Dir(dir).Save(bytes.NewReader(incremental)); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "one.holdfast")
	s.run(ExitOK, "volume", "save", "main", file)
	s.run(ExitUsage, "volume", "save", "main", file)
	s.run(ExitUsage, "volume", "save", "main", file+"/")
	s.run(ExitUsage, "volume", "save", "main", filepath.Join(file, "two.holdfast"))
	f.err = errors.New("the disk is gone")
	s.run(ExitFailed, "volume", "save", "main", filepath.Join(dir, "two.holdfast"))
	s.run(ExitFailed, "volume", "save", "main", dir)
	f.err = nil
	f.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{{Kind: api.ServePortTaken, Detail: "ganesha.nfsd on node a has port 2049: stop it there"}}})
	s.run(ExitFailed, "volume", "restore", "main", dir, "--address", "10.9.0.50/24")
	f.setChecks()
	if f.restored != nil {
		t.Error("a volume was restored that no node can serve")
	}
	full, more := filepath.Join(dir, "main-20260102T030405Z-100-full.holdfast"), filepath.Join(dir, "main-20260102T030405Z-250-since-100.holdfast")
	s.run(ExitOK, "volume", "restore", "main", dir, "--address", "10.0.0.50/24", "--export", "/data", "--client", "*")
	if string(f.restored) != string(f.saved)+string(incremental) {
		t.Errorf("%d bytes were restored", len(f.restored))
	}
	s.run(ExitOK, "volume", "restore", "lab", dir, "--from", "main", "--index", "100", "--address", "10.0.0.51/24")
	if string(f.restored) != string(f.saved) {
		t.Errorf("%d bytes were restored", len(f.restored))
	}
	if f.how.TakeOver {
		t.Error("a restored volume takes over unasked")
	}
	s.run(ExitOK, "volume", "restore", "third", full, more, "--take-over", "--address", "10.0.0.52/24", "-o", "json")
	if !f.how.TakeOver {
		t.Error("--take-over was not passed on")
	}
	s.run(ExitUsage, "volume", "restore", "x", more, "--address", "10.0.0.53/24")
	s.run(ExitUsage, "volume", "restore", "x", full, full, "--address", "10.0.0.53/24")
	s.run(ExitUsage, "volume", "restore", "x", dir, "--address", "10.0.0.53/24")
	s.run(ExitUsage, "volume", "restore", "x", filepath.Join(dir, "none"), "--address", "10.0.0.53/24")
	s.run(ExitUsage, "volume", "restore", "main", dir)
	golden(t, "save.txt", s.text.String())
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 3 {
		t.Errorf("%v in the directory, %v", entries, err)
	}
}

func TestMeter(t *testing.T) {
	m := &meter{label: "restoring", total: 3 << 20, n: 1 << 20}
	if got, want := m.text(2*time.Second), "restoring: 1.0 MiB of 3.0 MiB, 512 KiB/s, 4 s left"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
