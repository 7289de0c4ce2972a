package publish

import (
	"context"
	"errors"
	"fmt"
	"html"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"holdfast/cloud/aws/internal/amazon"
)

// OCF exit codes.
const (
	ocfOK            = 0
	ocfError         = 1
	ocfUnimplemented = 3
	ocfNotConfigured = 6
	ocfNotRunning    = 7
)

// Call is one invocation of a resource agent (Open Cluster Framework, 1.1).
type Call struct {
	Action  string
	Environ []string
	// StateDir records which resources are started here. The cloud cannot tell, because a stop
	// leaves the address in place. The directory must be empty after a reboot.
	StateDir       string
	Connect        func(context.Context) (*amazon.Client, error)
	Stdout, Stderr io.Writer
}

// Run executes a call and returns its exit code.
func (a *Agent) Run(ctx context.Context, call *Call) int {
	code, err := a.run(ctx, call)
	if err != nil {
		fmt.Fprintf(call.Stderr, "ocf-exit-reason:%s\n", amazon.Text(err))
	}
	return code
}

func (a *Agent) run(ctx context.Context, call *Call) (int, error) {
	var with []string
	instance := ""
	for _, e := range call.Environ {
		if name, ok := strings.CutPrefix(e, "OCF_RESOURCE_INSTANCE="); ok {
			instance = name
		}
		if p, ok := strings.CutPrefix(e, "OCF_RESKEY_"); ok && !strings.HasPrefix(strings.ToLower(p), "crm_") && !strings.HasPrefix(p, "trace_") {
			with = append(with, p)
		}
	}
	started := filepath.Join(call.StateDir, a.Name+"."+url.PathEscape(instance))
	switch call.Action {
	case "meta-data":
		fmt.Fprint(call.Stdout, a.metadata())
		return ocfOK, nil
	case "stop":
		if err := os.Remove(started); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return ocfError, err
		}
		return ocfOK, nil
	case "start", "monitor", "validate-all":
	default:
		return ocfUnimplemented, fmt.Errorf("usage: %s start|stop|monitor|validate-all|meta-data", a.Name)
	}
	target, err := a.Parse(with)
	if err != nil {
		return ocfNotConfigured, err
	}
	switch call.Action {
	case "validate-all":
		return ocfOK, nil
	case "monitor":
		if _, err := os.Stat(started); errors.Is(err, fs.ErrNotExist) {
			return ocfNotRunning, errors.New("it has not been started on this instance")
		}
	default:
		if err := errors.Join(os.MkdirAll(call.StateDir, 0o700), os.WriteFile(started, nil, 0o600)); err != nil {
			return ocfError, err
		}
	}
	difference := ""
	c, err := call.Connect(ctx)
	switch {
	case err != nil:
	case call.Action == "start":
		err = target.Publish(ctx, c)
	default:
		difference, err = target.Check(ctx, c)
	}
	switch {
	case errors.As(err, new(amazon.Refusal)):
		return ocfNotConfigured, err
	case err != nil:
		return ocfError, err // includes a missing permission, which can be granted at any time
	case difference != "":
		return ocfNotRunning, errors.New(difference)
	}
	return ocfOK, nil
}

func (a *Agent) metadata() string {
	var b strings.Builder
	fmt.Fprintf(&b, `<?xml version="1.0"?>
<resource-agent name="%s" version="1.0">
<version>1.1</version>
<longdesc lang="en">%[2]s. The agent only calls AWS; it adds no address to a local interface. Stopping it changes nothing in AWS, so that it cannot undo the work of its successor.</longdesc>
<shortdesc lang="en">%[2]s</shortdesc>
<parameters>
`, a.Name, html.EscapeString(a.Summary))
	for _, p := range a.parameters {
		required := 0
		if p.required {
			required = 1
		}
		short, _, _ := strings.Cut(p.text, ".")
		fmt.Fprintf(&b, `<parameter name="%s" required="%d">
<longdesc lang="en">%s</longdesc>
<shortdesc lang="en">%s</shortdesc>
<content type="string"/>
</parameter>
`, p.name, required, html.EscapeString(p.text), html.EscapeString(short))
	}
	b.WriteString(`</parameters>
<actions>
<action name="start" timeout="30s"/>
<action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s" depth="0"/>
<action name="validate-all" timeout="20s"/>
<action name="meta-data" timeout="5s"/>
</actions>
</resource-agent>
`)
	return b.String()
}
