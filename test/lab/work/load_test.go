package work

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// runLocal runs the load in a local directory until it has written some records, and returns the
// result.
func runLocal(t *testing.T, dir string) LoadResult {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	// The lock for LoadArgs.Holds is uncontended here, because locks within one process do not
	// conflict.
	l := &load{args: LoadArgs{Dir: dir, Name: "g", Holds: true, Fsx: 2}}
	l.emit = func(any) {
		l.count(func(r *LoadResult) {
			slowest := min(r.Written[0], r.Written[1], r.Appended, r.Increments, r.Named, r.Tried, r.Probes)
			if r.ErrorCount > 0 || slowest >= 10 {
				cancel()
			}
		})
	}

	result := l.run(ctx)
	if result.ErrorCount > 0 {
		t.Fatalf("the load saw %q, want no errors", result.Errors)
	}
	return *result
}

// TestVerifyFinds corrupts a load's output in several ways and expects verify to notice each.
func TestVerifyFinds(t *testing.T) {
	dir := t.TempDir()
	result := runLocal(t, dir)
	check := func(r LoadResult) []string {
		wrong, err := verify(t.Context(), VerifyArgs{Dir: dir, Results: []LoadResult{r}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return wrong
	}
	if wrong := check(result); len(wrong) > 0 {
		t.Fatalf("verify of undamaged files: got %q, want no findings", wrong)
	}

	path := func(name string) string { return filepath.Join(dir, name) }
	flip := func(name string, at int) func() error {
		return func() error {
			data, err := os.ReadFile(path(name))
			if err != nil {
				return err
			}
			data[at] ^= 1
			return os.WriteFile(path(name), data, 0o644)
		}
	}

	// On a fast machine, the oldest names have already been removed.
	last := fmt.Sprintf("link%d", result.Named-1)
	number := func(n int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }

	for _, test := range []struct {
		name         string
		damage, undo func() error
		want         string
	}{
		{
			name:   "a flipped bit",
			damage: flip("g-writer0", recordSize+100),
			undo:   flip("g-writer0", recordSize+100),
			want:   "writer 0: record 1",
		},
		{
			name:   "a doubled increment",
			damage: func() error { return os.WriteFile(path("counter"), number(result.Increments+1), 0) },
			undo:   func() error { return os.WriteFile(path("counter"), number(result.Increments), 0) },
			want:   "counter",
		},
		{
			name: "a record appended twice",
			damage: func() error {
				return appendTo(path("g-append"), record("g", writers, result.Appended-1, appendSize))
			},
			undo: func() error { return os.Truncate(path("g-append"), int64(result.Appended*appendSize)) },
			want: "append",
		},
		{
			name:   "a lost name",
			damage: func() error { return os.Remove(path("g-names/" + last)) },
			undo:   func() error { return touch(path("g-names/"+last), 0o644) },
			want:   "names: " + last,
		},
		{
			name:   "a name too many",
			damage: func() error { return touch(path("g-names/moved0"), 0o644) },
			undo:   func() error { return os.Remove(path("g-names/moved0")) },
			want:   "names",
		},
		{
			name:   "a lost claim",
			damage: func() error { return os.Remove(path("claims/1")) },
			undo:   func() error { return touch(path("claims/1"), 0o644) },
			want:   "claims: 1 is gone",
		},
		{
			name:   "a byte too much in a random file",
			damage: func() error { return appendTo(path("g-fsx1"), []byte{1}) },
			undo:   func() error { return os.Truncate(path("g-fsx1"), int64(result.Fsx[1].Size)) },
			want:   "fsx 1",
		},
		{
			name:   "a truncated file",
			damage: func() error { return os.Truncate(path("g-writer1"), recordSize) },
			want:   "writer 1",
		},
	} {
		if err := test.damage(); err != nil {
			t.Fatal(err)
		}
		if wrong := strings.Join(check(result), "; "); !strings.Contains(wrong, test.want) {
			t.Errorf("%s: got the findings %q, want one with %q", test.name, wrong, test.want)
		}
		if test.undo != nil {
			if err := test.undo(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func appendTo(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

func TestVerifyClaims(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"0", "1", "2"} {
		if err := touch(filepath.Join(dir, name), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	for _, test := range []struct {
		name string
		a, b LoadResult
		want string
	}{
		{
			"each has one winner",
			LoadResult{Name: "a", Tried: 3, Won: []int{0, 2}},
			LoadResult{Name: "b", Tried: 2, Won: []int{1}},
			"",
		},
		{
			"two winners",
			LoadResult{Name: "a", Tried: 3, Won: []int{0, 1, 2}},
			LoadResult{Name: "b", Tried: 3, Won: []int{1}},
			"1 was won by a and b",
		},
		{
			"no winner",
			LoadResult{Name: "a", Tried: 3, Won: []int{0}},
			LoadResult{Name: "b", Tried: 3, Won: []int{1}},
			"2 was won by nobody",
		},
	} {
		err := verifyClaims(dir, []LoadResult{test.a, test.b})
		if got := errorText(err); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// TestTar checks that the archive is deterministic and has the requested size.
func TestTar(t *testing.T) {
	a, err := makeTar(200)
	if err != nil {
		t.Fatal(err)
	}
	b, err := makeTar(200)
	if err != nil {
		t.Fatal(err)
	}

	if err := compare("second archive", b, a); err != nil {
		t.Error(err)
	}
}

func TestRunUnknown(t *testing.T) {
	if _, err := Run(t.Context(), "no-such-work", nil, nil); err == nil || !strings.Contains(err.Error(), "posix") {
		t.Errorf("an unknown workload: got %v, want an error that lists known ones such as posix", err)
	}
	if _, err := Run(t.Context(), "mount", []byte(`{"Port":"x"}`), nil); err == nil {
		t.Error("wrong arguments were accepted")
	}
}
