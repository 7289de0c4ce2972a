// Package size measures how the costs of a volume grow with its number of files, and estimates from
// that what a much larger volume needs.
//
// Each volume is filled offline by the real state machine, and then served by two data nodes and a
// witness. A cgroup limits the memory of each node, including its page cache. The disks add no
// delay, but count reads, seeks and flushes, which repeat far better than times do.
//
// The files are tiny, so that millions of them fit on one machine. The cost of file data comes from
// one more volume, which is like the smallest except that a tenth of its files have ordinary sizes.
//
// The volumes are new: their directories were filled one after another, and no file was removed.
package size

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"holdfast/test/lab"
)

// Options specifies a run.
type Options struct {
	// Holdfast is the binary to measure.
	Holdfast string
	// Millions lists the numbers of files in millions, separated by commas.
	Millions string
	// Keep, if set, is a directory for the nodes' logs and for the result of each volume. A volume
	// whose result is there is not measured again.
	Keep string
	// Log receives progress messages.
	Log io.Writer
}

// Run measures the volumes, the smallest first. After an error, the report has the figures so far.
// It needs root, and a program that calls Fill when it is given FillArgument.
func Run(ctx context.Context, options Options) (report Report, err error) {
	shapes, err := parseShapes(options.Millions)
	if err != nil {
		return report, err
	}
	if reason := lab.Missing(); reason != "" {
		return report, errors.New(reason)
	}
	options.Holdfast, err = filepath.Abs(options.Holdfast)
	if err != nil {
		return report, err
	}

	kept := map[shape]*result{}
	for _, shape := range shapes {
		kept[shape], err = options.load(shape)
		if errors.Is(err, fs.ErrNotExist) {
			err = checkSpace(shape)
		}
		if err != nil {
			return report, err
		}
	}

	for _, shape := range shapes {
		if kept[shape] != nil {
			fmt.Fprintf(options.Log, "bench: %s: using the result in %s\n", shape, options.Keep)
			report.add(kept[shape])
			continue
		}

		measured, err := measureVolume(ctx, options, shape)
		report.add(measured)
		if err != nil {
			return report, fmt.Errorf("%s: %w", shape, err)
		}
		if err := options.save(measured); err != nil {
			return report, err
		}
	}
	return report, nil
}

// parseShapes returns the volumes for Options.Millions, in the order in which they are measured.
func parseShapes(list string) ([]shape, error) {
	// The files of ordinary sizes must be whole rounds of their mix.
	const unit = ordinaryDivisor * mixFiles

	var shapes []shape
	for text := range strings.SplitSeq(list, ",") {
		millions, err := strconv.ParseFloat(text, 64)
		files := int(math.Round(millions * 1e6))
		if err != nil || files <= 0 || files%unit != 0 {
			return nil, fmt.Errorf("%q million files: give a positive multiple of %g", text, unit/1e6)
		}
		shapes = append(shapes, shape{Files: files})
	}
	slices.SortFunc(shapes, func(a, b shape) int { return a.Files - b.Files })
	shapes = slices.Compact(shapes)

	// One size has no slope, so there is no estimate that would need the cost of data.
	if len(shapes) == 1 {
		return shapes, nil
	}
	smallest := shapes[0].Files
	withData := shape{Files: smallest, Ordinary: min(smallest/ordinaryDivisor, maxOrdinary)}
	return slices.Insert(shapes, 1, withData), nil
}

// checkSpace fails unless two copies fit. The backup is deleted before the second one is made.
func checkSpace(volume shape) error {
	free, err := lab.FreeBytes()
	if err != nil {
		return err
	}
	if need := 2 * volume.diskBytes(); free < need {
		return fmt.Errorf("%s need %.0f GB in /var/tmp, but %.0f GB are free; choose fewer with -millions",
			volume, float64(need)/1e9, float64(free)/1e9)
	}
	return nil
}

const resultFile = "result.json"

// keptPath returns the path of a volume's file in the directory Keep.
func (o Options) keptPath(volume shape, name string) string {
	return filepath.Join(o.Keep, fmt.Sprintf("%d-%d-%s", volume.Files, volume.Ordinary, name))
}

// keep writes a volume's file to the directory Keep, if there is one.
func (o Options) keep(volume shape, name string, content []byte) error {
	if o.Keep == "" {
		return nil
	}
	if err := os.MkdirAll(o.Keep, 0o755); err != nil {
		return err
	}
	return os.WriteFile(o.keptPath(volume, name), content, 0o644)
}

func (o Options) save(measured *result) error {
	encoded, err := json.MarshalIndent(measured, "", "  ")
	if err != nil {
		return err
	}
	return o.keep(measured.Shape, resultFile, encoded)
}

// load returns the result of an earlier run, or fs.ErrNotExist.
func (o Options) load(volume shape) (*result, error) {
	if o.Keep == "" {
		return nil, fs.ErrNotExist
	}
	path := o.keptPath(volume, resultFile)
	encoded, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var kept result
	if err := json.Unmarshal(encoded, &kept); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return &kept, nil
}
