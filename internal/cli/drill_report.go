package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"holdfast/client"
	"holdfast/internal/admin/drill"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli/evidence"
)

// drillWithReport implements `drill --report`.
func drillWithReport(
	ctx context.Context, o *options, c *client.Client, volume string, cfg drill.Config, path string,
) error {
	if path == "" {
		return usagef("--report needs the name of a file")
	}

	// Neither a lost terminal nor a closed pipe may leave the measurement's files in the export.
	// Package signal cannot be used under testing/synctest.
	if !wait.InVirtualTime() {
		brokenPipes := make(chan os.Signal, 1)
		signal.Notify(brokenPipes, syscall.SIGPIPE)
		defer signal.Stop(brokenPipes)

		if !signal.Ignored(syscall.SIGHUP) {
			var stop context.CancelFunc
			ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
			defer stop()
		}
	}

	draft, err := createReportDraft(path)
	if err != nil {
		return fmt.Errorf("the report cannot be written to %s: %w", path, err)
	}
	defer func() { _ = os.Remove(draft.Name()) }() // it is gone already if it has become the report
	defer draft.Close()

	status, err := o.status(ctx, c)
	if err != nil {
		return err
	}

	o.warn([]string{"the measurement loads volume " + volume + " for about 20 seconds, which slows other clients"})
	line := o.progress()
	cfg.Note = line.say
	result, err := evidence.Collect(ctx, evidence.Config{
		Client:  c,
		Local:   o.remoteNode == "",
		Status:  &status,
		Volume:  volume,
		Drill:   cfg,
		Release: o.release,
	})
	line.end()
	if err != nil {
		return fmt.Errorf("no report was written: %w", err)
	}

	saveErr := saveReportDraft(draft, path, result.Report.Markdown())
	failure := errors.Join(append(result.Problems, saveErr)...)

	o.warn(result.Drill.Warnings)
	output := drillOutput{Volume: volume, DrillResult: result.Drill, OK: failure == nil, Report: &result.Report}
	printErr := o.print(output, func() error {
		switch result.Report.DrillOutcome {
		case evidence.Passed, evidence.Failed:
			printDrill(o, result.Drill)
		case evidence.SingleCopy:
			o.sayf("Volume %s was not moved, because only one node can serve it.", volume)
		}

		if saveErr == nil {
			o.sayf("The report is in %s. It contains no names, paths or addresses.", path)
		}
		return nil
	})
	return errors.Join(failure, printErr)
}

// createReportDraft checks that path can be written, and creates a temporary file beside it. An
// earlier report thus stays intact until the new one is complete.
func createReportDraft(path string) (*os.File, error) {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		// The rename would replace a link or a device, such as /dev/stdout.
		return nil, errors.New("it is not a regular file")
	default:
		existing, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return nil, err
		}
		existing.Close()
	}
	return os.CreateTemp(filepath.Dir(path), ".holdfast-report-*")
}

// saveReportDraft writes content to the draft, and renames the draft to path.
func saveReportDraft(draft *os.File, path, content string) error {
	// A report that root has written is meant for others too. Some file systems have no modes.
	_ = draft.Chmod(0o644)

	_, writeErr := draft.WriteString(content)
	syncErr := draft.Sync()
	if err := errors.Join(writeErr, syncErr); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return os.Rename(draft.Name(), path)
}
