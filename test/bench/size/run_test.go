//go:build bench

package size

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestMain(m *testing.M) {
	if len(os.Args) != 3 || os.Args[1] != FillArgument {
		os.Exit(m.Run())
	}
	if err := Fill(os.Args[2], os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "fill:", err)
		os.Exit(1)
	}
}

// TestEveryStepIsMeasured keeps the benchmark in step with the layout of a replica and with the
// commands. The steps themselves verify the files.
func TestEveryStepIsMeasured(t *testing.T) {
	options := Options{Holdfast: filepath.Join(t.TempDir(), "holdfast"), Millions: "0.01", Log: t.Output()}
	build := exec.CommandContext(t.Context(), "go", "build", "-o", options.Holdfast, "holdfast/cmd/holdfast")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}

	report, err := Run(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}
	measured := report.largest()
	for _, step := range steps {
		if len(measured.Costs[step]) == 0 {
			t.Errorf("%s has no cost, want one", step)
		}
	}
	if read := median(stepCheck, cost.bytesRead)(measured); read < sparseBlocks*blockBytes {
		t.Errorf("the check has read %.0f bytes from the disk, want at least the sparse file's", read)
	}
}
