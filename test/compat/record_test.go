package compat

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
)

// hook is added to a state machine's file. It appends each entry to a file for the receiver, if
// that started empty. Its arguments are the receiver's type, the files' directory and their prefix.
const hook = `
var hookFiles hooksync.Map

func (m *%[1]s) Apply(index uint64, entry []byte) ([]byte, error) {
	name, ok := hookFiles.Load(m)
	if !ok {
		if name = ""; m.Applied() < 16 {
			f, _ := hookos.CreateTemp(%[2]q, %[3]q)
			name = f.Name()
			f.Close()
		}
		hookFiles.Store(m, name)
	}
	if f, err := hookos.OpenFile(name.(string), hookos.O_APPEND|hookos.O_WRONLY, 0); err == nil {
		if s, _ := f.Stat(); s.Size() < 1<<20 && len(entry) < 1<<18 {
			hookjson.NewEncoder(f).Encode(map[string]any{"Index": index, "Data": entry})
		}
		f.Close()
	}
	return m.hookedApply(index, entry)
}
`

// captureLogs runs the tests and the simulator with a hook in both state machines, and returns the
// logs that they have applied.
func captureLogs(t *testing.T) (all []recording) {
	logs, sources, replace := t.TempDir(), t.TempDir(), map[string]string{}
	for kind, at := range map[string][2]string{"volume": {"Volume", "volume/apply.go"}, "cluster": {"Machine", "cluster/machine.go"}} {
		file, err := filepath.Abs("../../internal/" + at[1])
		check(t, err)
		text, err := os.ReadFile(file)
		check(t, err)
		changed := strings.Replace(string(text), at[0]+") Apply(", at[0]+") hookedApply(", 1)
		changed = strings.Replace(changed, "import (", `import (hookjson "encoding/json"; hookos "os"; hooksync "sync"`, 1)
		replace[file] = filepath.Join(sources, kind+".go")
		check(t, os.WriteFile(replace[file], fmt.Appendf([]byte(changed), hook, at[0], logs, kind), 0o600))
	}
	overlay := filepath.Join(sources, "overlay.json")
	text, err := json.Marshal(map[string]any{"Replace": replace})
	check(t, errors.Join(err, os.WriteFile(overlay, text, 0o600)))
	tests := exec.Command("go", "test", "-count=1", "-timeout=3m", "-vet=off", "-overlay", overlay, "./internal/nfs/...", "./internal/volume/...", "./internal/cluster", "./internal/node", "./internal/cli", "./test/sim/...")
	tests.Dir = "../.."
	if out, err := tests.CombinedOutput(); err != nil {
		t.Logf("the hook has disturbed some tests, such as those that count allocations:\n%.2000s", out)
	}
	files, err := os.ReadDir(logs)
	check(t, err)
	for _, f := range files {
		text, err := os.ReadFile(filepath.Join(logs, f.Name()))
		check(t, err)
		log := recording{Cluster: strings.HasPrefix(f.Name(), "cluster")}
		for d := json.NewDecoder(bytes.NewReader(text)); ; {
			var e entry
			if d.Decode(&e) != nil {
				break
			}
			log.Entries = append(log.Entries, e)
		}
		all = append(all, log)
	}
	return all
}

// maxLogBytes keeps the fixture small. Larger logs consist of random file data.
const maxLogBytes = 48 << 10

// recordLogs keeps the smallest of the captured logs that together reach all code that any reaches.
func recordLogs(t *testing.T, file string) {
	if testing.CoverMode() == "" {
		t.Fatal("the logs are chosen by their coverage: use `./dev freeze`")
	}
	all := captureLogs(t)
	sizes := map[int]int{}
	for i := range all {
		for sizes[i] = len(pack(t, all[i:i+1], zstd.SpeedFastest)); sizes[i] > maxLogBytes; sizes[i] = len(pack(t, all[i:i+1], zstd.SpeedFastest)) {
			all[i].Entries = all[i].Entries[:len(all[i].Entries)*3/4]
		}
	}
	var kept []recording
	covered := 0.0
	for _, i := range slices.SortedFunc(maps.Keys(sizes), func(a, b int) int { return cmp.Compare(sizes[a], sizes[b]) }) {
		log, count, useful := all[i], 0, 0
		// Some tests apply entries that must fail, so an error only ends the log.
		_, _ = replay(t, log, func() {
			if count++; testing.Coverage() > covered {
				covered, useful = testing.Coverage(), count
			}
		})
		if testing.Coverage() > covered {
			useful = count
		}
		log.Entries = log.Entries[:useful]
		if got, err := replay(t, log, func() {}); err == nil && useful > 0 {
			kept = append(kept, got)
		}
		covered = testing.Coverage()
	}
	t.Logf("kept %d of %d logs", len(kept), len(all))
	check(t, os.WriteFile(file, pack(t, kept, zstd.SpeedBestCompression), 0o644))
}

func pack(t *testing.T, logs []recording, level zstd.EncoderLevel) []byte {
	var b bytes.Buffer
	w, err := zstd.NewWriter(&b, zstd.WithEncoderLevel(level))
	check(t, err)
	check(t, errors.Join(gob.NewEncoder(w).Encode(logs), w.Close()))
	return b.Bytes()
}
