package work

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

func init() { registry["verify"] = with(verify) }

// VerifyArgs describes what the loads did in a directory.
type VerifyArgs struct {
	Dir     string
	Results []LoadResult
}

// verify compares a directory with the expected results of all guests' finished loads, and returns
// the discrepancies.
func verify(_ context.Context, args VerifyArgs, _ func(any)) ([]string, error) {
	var wrong []string
	check := func(what string, err error) {
		if err != nil && len(wrong) < maxErrors {
			wrong = append(wrong, what+": "+err.Error())
		}
	}

	increments := 0
	for _, result := range args.Results {
		own := func(name string) string { return filepath.Join(args.Dir, result.Name+"-"+name) }
		increments += result.Increments

		for i, acked := range result.Written {
			path := own(fmt.Sprintf("writer%d", i))
			check(fmt.Sprintf("%s, writer %d", result.Name, i), verifyWriter(path, result.Name, i, acked))
		}
		check(result.Name+", append", verifyAppend(own("append"), result.Name, result.Appended))
		for i, want := range result.Fsx {
			path := own(fmt.Sprintf("fsx%d", i))
			check(fmt.Sprintf("%s, fsx %d", result.Name, i), verifyFsx(path, want))
		}

		// A round of names that failed is counted, but leaves an unknown part of its names.
		if result.ErrorCount == 0 {
			check(result.Name+", names", verifyNames(own("names"), result.Named))
		}
	}

	check("counter", verifyCounter(filepath.Join(args.Dir, "counter"), increments))
	check("claims", verifyClaims(filepath.Join(args.Dir, "claims"), args.Results))
	return wrong, nil
}

// verifyWriter checks that each slot in the file holds the last record acknowledged for that slot.
func verifyWriter(path, name string, writer, acked int) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if want := min(acked, writerRecords) * recordSize; len(data) != want {
		return fmt.Errorf("%d bytes, want %d", len(data), want)
	}

	for seq := max(0, acked-writerRecords); seq < acked; seq++ {
		offset := (seq % writerRecords) * recordSize
		got := data[offset : offset+recordSize]
		want := record(name, writer, seq, recordSize)
		if err := compare(fmt.Sprintf("record %d", seq), got, want); err != nil {
			return err
		}
	}
	return nil
}

// verifyAppend checks that the file has each record once, in order.
func verifyAppend(path, name string, appended int) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if len(data) != appended*appendSize {
		return fmt.Errorf("%d bytes, want %d", len(data), appended*appendSize)
	}

	for seq := range appended {
		got := data[seq*appendSize : (seq+1)*appendSize]
		want := record(name, writers, seq, appendSize) // the appender's number follows those of the writers
		if err := compare(fmt.Sprintf("record %d", seq), got, want); err != nil {
			return err
		}
	}
	return nil
}

func verifyCounter(path string, want int) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if len(data) != 8 || binary.BigEndian.Uint64(data) != uint64(want) {
		return fmt.Errorf("is %x, want %d", data, want)
	}
	return nil
}

// verifyNames checks that only the names from the last rounds exist.
func verifyNames(dir string, rounds int) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	have := make(map[string]bool)
	for _, e := range entries {
		have[e.Name()] = true
	}

	want := 0
	for round := max(0, rounds-keepNames); round < rounds; round++ {
		for _, kind := range []string{"link", "directory", "symlink"} {
			want++
			if name := fmt.Sprintf("%s%d", kind, round); !have[name] {
				return fmt.Errorf("%s is missing", name)
			}
		}
	}
	if len(entries) != want {
		return fmt.Errorf("%d entries, want %d", len(entries), want)
	}
	return nil
}

// verifyClaims checks that each name for which the guests competed (load.claims) exists and had
// exactly one winner.
func verifyClaims(dir string, results []LoadResult) error {
	winner := make(map[int]string)
	tried := 0
	for _, result := range results {
		tried = max(tried, result.Tried)
		for _, claim := range result.Won {
			if other, ok := winner[claim]; ok {
				return fmt.Errorf("%d was won by %s and %s", claim, other, result.Name)
			}
			winner[claim] = result.Name
		}
	}

	for claim := range tried {
		if _, ok := winner[claim]; !ok {
			return fmt.Errorf("%d was won by nobody", claim)
		}
		_, err := os.Stat(fmt.Sprintf("%s/%d", dir, claim))
		if errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("%d is gone", claim)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
