package work

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// localFsx starts fsx in a local directory.
func localFsx(t *testing.T, dir string, seed uint64) *fsx {
	t.Helper()
	x, err := newFsx(filepath.Join(dir, "f"), seed, true /* sparse */)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = x.close() })
	return x
}

// run takes the given number of steps, and then verifies the file.
func (x *fsx) run(steps int) error {
	for range steps {
		if err := x.step(); err != nil {
			return err
		}
	}
	return x.finding(x.verify())
}

// TestFsx checks that fsx performs every kind of operation and finds no errors on a local file
// system.
func TestFsx(t *testing.T) {
	for seed := range uint64(3) {
		dir := t.TempDir()
		x := localFsx(t, dir, seed)

		done := make(map[string]int)
		for range 60 {
			if err := x.run(25); err != nil {
				t.Fatal(err)
			}
			for _, entry := range x.history {
				name, _, _ := strings.Cut(strings.Fields(entry)[1], "(")
				done[name]++
			}
		}

		for _, op := range fsxOps {
			if done[op.name] == 0 {
				t.Errorf("seed %d: fsx never did %s, want every operation at least once", seed, op.name)
			}
		}
		if err := verifyFsx(x.path, x.result()); err != nil {
			t.Error(err)
		}
	}
}

// TestFsxSeed checks that the same seed produces the same operations.
func TestFsxSeed(t *testing.T) {
	var sums []FsxResult
	for _, seed := range []uint64{7, 7, 8} {
		x := localFsx(t, t.TempDir(), seed)
		if err := x.run(300); err != nil {
			t.Fatal(err)
		}
		sums = append(sums, x.result())
	}

	if sums[0] != sums[1] || sums[0] == sums[2] {
		t.Errorf("results of the seeds 7, 7 and 8: got %+v, want only the first two to be equal", sums)
	}
}

// TestFsxFinds corrupts the file and checks that fsx notices.
func TestFsxFinds(t *testing.T) {
	for _, test := range []struct {
		name   string
		damage func(path string, size int) error
	}{
		{"a flipped bit", func(path string, size int) error {
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			data[size/2] ^= 0x10
			return writeOver(path, data[size/2:size/2+1], size/2)
		}},
		{"a lost tail", func(path string, size int) error { return os.Truncate(path, int64(size-1)) }},
		{"a tail too much", func(path string, size int) error { return os.Truncate(path, int64(size+1)) }},
		{"a page of zeros", func(path string, size int) error { return writeOver(path, make([]byte, 4096), size/2) }},
		{"a page of another place", func(path string, size int) error {
			return writeOver(path, pattern(99, 4096), size-5000)
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			x := localFsx(t, t.TempDir(), 1)
			if err := x.run(50); err != nil {
				t.Fatal(err)
			}
			if err := x.write(0, 100<<10); err != nil { // something to damage
				t.Fatal(err)
			}
			if err := x.verify(); err != nil {
				t.Fatal(err)
			}

			want := x.result()
			if err := test.damage(x.path, len(x.model)); err != nil {
				t.Fatal(err)
			}

			if err := verifyFsx(x.path, want); err == nil {
				t.Error("verifyFsx accepted the damaged file, want an error")
			}
			if err := x.adopt(); err == nil {
				t.Error("adopt accepted the damage as the result of a full file system, want an error")
			}
			if err := x.finding(x.verify()); err == nil || !strings.Contains(err.Error(), "before: ") {
				t.Errorf(`verify of the damaged file: got %v, want an error with "before: "`, err)
			}
		})
	}
}

func writeOver(path string, data []byte, offset int) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, int64(offset))
	return errors.Join(err, f.Close())
}
