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

// resource returns the name of the resource and its parameters, from the environment. It omits the
// parameters that a cluster manager adds for itself.
func (c *Call) resource() (instance string, with []string) {
	for _, variable := range c.Environ {
		if name, ok := strings.CutPrefix(variable, "OCF_RESOURCE_INSTANCE="); ok {
			instance = name
		}
		if setting, ok := strings.CutPrefix(variable, "OCF_RESKEY_"); ok {
			fromManager := strings.HasPrefix(strings.ToLower(setting), "crm_") || strings.HasPrefix(setting, "trace_")
			if !fromManager {
				with = append(with, setting)
			}
		}
	}
	return instance, with
}

// run executes a call, and returns its exit code with the reason for it.
func (a *Agent) run(ctx context.Context, call *Call) (int, error) {
	instance, with := call.resource()
	startedFile := filepath.Join(call.StateDir, a.Name+"."+url.PathEscape(instance))

	switch call.Action {
	case "meta-data":
		fmt.Fprint(call.Stdout, a.metadata())
		return ocfOK, nil
	case "stop":
		// Nothing changes in AWS, where the address may lead to a successor already.
		if err := os.Remove(startedFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return ocfError, err
		}
		return ocfOK, nil
	case "start", "monitor", "validate-all":
		// These actions need valid parameters.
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
		return call.monitor(ctx, target, startedFile)
	default:
		return call.start(ctx, target, startedFile)
	}
}

// start creates startedFile to record that the resource is started on this instance, and publishes
// the target. It returns the OCF exit code.
func (c *Call) start(ctx context.Context, target Target, startedFile string) (int, error) {
	mkdirErr := os.MkdirAll(c.StateDir, 0o700)
	writeErr := os.WriteFile(startedFile, nil, 0o600)
	if err := errors.Join(mkdirErr, writeErr); err != nil {
		return ocfError, err
	}

	client, err := c.Connect(ctx)
	if err != nil {
		return failureCode(err), err
	}
	if err := target.Publish(ctx, client); err != nil {
		return failureCode(err), err
	}
	return ocfOK, nil
}

// monitor checks that startedFile exists, which means that the resource was started on this
// instance, and that the target is still published. It returns the OCF exit code.
func (c *Call) monitor(ctx context.Context, target Target, startedFile string) (int, error) {
	if _, err := os.Stat(startedFile); errors.Is(err, fs.ErrNotExist) {
		return ocfNotRunning, errors.New("it has not been started on this instance")
	}

	client, err := c.Connect(ctx)
	if err != nil {
		return failureCode(err), err
	}
	difference, err := target.Check(ctx, client)
	if err != nil {
		return failureCode(err), err
	}
	if difference != "" {
		return ocfNotRunning, errors.New(difference)
	}
	return ocfOK, nil
}

// failureCode returns the exit code for a failure in AWS. A missing permission is an ordinary
// error, because it can be granted at any time.
func failureCode(err error) int {
	if errors.As(err, new(amazon.Refusal)) {
		return ocfNotConfigured
	}
	return ocfError
}

// metadata returns the XML with which the agent describes itself to a cluster manager.
//
//nolint:lll // the long lines are embedded text, not code
func (a *Agent) metadata() string {
	var document strings.Builder
	fmt.Fprintf(&document, `<?xml version="1.0"?>
<resource-agent name="%s" version="1.0">
<version>1.1</version>
<longdesc lang="en">%[2]s. The agent only calls AWS; it adds no address to a local interface. Stopping it changes nothing in AWS, so that it cannot undo the work of its successor.</longdesc>
<shortdesc lang="en">%[2]s</shortdesc>
<parameters>
`, a.Name, html.EscapeString(a.Summary))

	for _, param := range a.parameters {
		required := 0
		if param.required {
			required = 1
		}
		short, _, _ := strings.Cut(param.text, ".") // the first sentence
		fmt.Fprintf(&document, `<parameter name="%s" required="%d">
<longdesc lang="en">%s</longdesc>
<shortdesc lang="en">%s</shortdesc>
<content type="string"/>
</parameter>
`, param.name, required, html.EscapeString(param.text), html.EscapeString(short))
	}

	document.WriteString(`</parameters>
<actions>
<action name="start" timeout="30s"/>
<action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s" depth="0"/>
<action name="validate-all" timeout="20s"/>
<action name="meta-data" timeout="5s"/>
</actions>
</resource-agent>
`)
	return document.String()
}
