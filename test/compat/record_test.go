package compat

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"encoding/json"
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
// that started empty. Its arguments are the receiver's type, the files' directory, their prefix,
// and the method that applies one entry.
const hook = `
var hookFiles hooksync.Map

func (m *%[1]s) %[4]s(index uint64, entry []byte) ([]byte, error) {
	name, ok := hookFiles.Load(m)
	if !ok {
		name = ""
		if m.Applied() < 16 {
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
	logs := t.TempDir()
	overlay := writeHookOverlay(t, logs)
	tests := exec.Command("go", "test", "-count=1", "-timeout=3m", "-vet=off", "-overlay", overlay,
		"./internal/nfs/...", "./internal/volume/...", "./internal/cluster", "./test/node/...",
		"./test/cli/...", "./internal/cli", "./test/sim/...")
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
		decoder := json.NewDecoder(bytes.NewReader(text))
		for {
			var e entry
			if err := decoder.Decode(&e); err != nil {
				break
			}
			log.Entries = append(log.Entries, e)
		}
		all = append(all, log)
	}
	return all
}

// writeHookOverlay returns a file for `go test -overlay` that makes both state machines write their
// entries to the directory logs.
func writeHookOverlay(t *testing.T, logs string) string {
	const imports = `import (hookjson "encoding/json"; hookos "os"; hooksync "sync"`
	sources := t.TempDir()
	replace := map[string]string{}
	for _, target := range []struct{ kind, receiver, method, file string }{
		{kind: "volume", receiver: "Volume", method: "apply", file: "volume/apply.go"},
		{kind: "cluster", receiver: "Machine", method: "Apply", file: "cluster/machine.go"},
	} {
		file, err := filepath.Abs("../../internal/" + target.file)
		check(t, err)
		text, err := os.ReadFile(file)
		check(t, err)

		declaration := target.receiver + ") " + target.method + "("
		changed := strings.Replace(string(text), declaration, target.receiver+") hookedApply(", 1)
		changed = strings.Replace(changed, "import (", imports, 1)
		changed += fmt.Sprintf(hook, target.receiver, logs, target.kind, target.method)

		replace[file] = filepath.Join(sources, target.kind+".go")
		check(t, os.WriteFile(replace[file], []byte(changed), 0o600))
	}

	overlay := filepath.Join(sources, "overlay.json")
	text, err := json.Marshal(map[string]any{"Replace": replace})
	check(t, err)
	check(t, os.WriteFile(overlay, text, 0o600))
	return overlay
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
		sizes[i] = shortenLog(t, &all[i])
	}
	smallestFirst := slices.SortedFunc(maps.Keys(sizes), func(a, b int) int { return cmp.Compare(sizes[a], sizes[b]) })

	var kept []recording
	covered := 0.0
	for _, i := range smallestFirst {
		log := all[i]
		count := 0
		useful := 0 // the number of entries up to the last one that reached new code

		// Some tests apply entries that must fail, so an error only ends the log.
		_, _ = replay(t, log, func() {
			count++
			if testing.Coverage() > covered {
				covered = testing.Coverage()
				useful = count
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

// shortenLog drops entries from the end of a log until it packs into maxLogBytes, and returns its
// packed size.
func shortenLog(t *testing.T, log *recording) int {
	for {
		size := len(pack(t, []recording{*log}, zstd.SpeedFastest))
		if size <= maxLogBytes {
			return size
		}
		log.Entries = log.Entries[:len(log.Entries)*3/4]
	}
}

func pack(t *testing.T, logs []recording, level zstd.EncoderLevel) []byte {
	var b bytes.Buffer
	w, err := zstd.NewWriter(&b, zstd.WithEncoderLevel(level))
	check(t, err)
	check(t, gob.NewEncoder(w).Encode(logs))
	check(t, w.Close())
	return b.Bytes()
}
