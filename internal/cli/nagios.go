package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"holdfast/client/api"
)

// nagiosTimeout is shorter than the ten-second check timeout of Nagios and compatible systems.
const nagiosTimeout = 8 * time.Second

// The exit codes of the Monitoring Plugins Development Guidelines.
const (
	nagiosWarning  = 1
	nagiosCritical = 2
	nagiosUnknown  = 3
)

// nagiosState returns the exit code and status word for a verdict.
func nagiosState(severity api.Severity) (code int, word string) {
	switch severity {
	case api.SeverityOK:
		return ExitOK, "OK"
	case api.SeverityDown:
		return nagiosCritical, "CRITICAL"
	case api.SeverityCutOff, api.SeverityRemoved:
		return nagiosUnknown, "UNKNOWN"
	}
	return nagiosWarning, "WARNING"
}

// checkNagios prints a one-line status followed by the alerts. It returns within nagiosTimeout,
// even if the node hangs.
func checkNagios(ctx context.Context, o *options) error {
	ctx, cancel := context.WithTimeout(ctx, nagiosTimeout)
	defer cancel()

	var status api.Status
	c, err := o.client()
	if err == nil {
		defer c.Close()
		status, err = o.status(ctx, c)
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("the node did not respond within %v", nagiosTimeout)
	}
	if err != nil {
		fmt.Fprintln(o.out, "HOLDFAST UNKNOWN -", strings.ReplaceAll(err.Error(), "\n", " "))
		return withCode(nagiosUnknown, errSilent)
	}

	code, word := nagiosState(status.Verdict.Severity)
	fmt.Fprintln(o.out, "HOLDFAST", word, "-", status.Verdict)
	for i := range status.Alerts {
		fmt.Fprintln(o.out, status.Alerts[i].String())
	}
	if code == ExitOK {
		return nil
	}
	return withCode(code, errSilent)
}
