package grouprunner

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/secret"
	"holdfast/internal/cluster/config"
)

// ocfRoot is the root directory of the resource agents.
const ocfRoot = "/usr/lib/ocf"

// agentEnv is the environment of all programs that are run.
var agentEnv = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "HOME=/root"}

// OCF exit codes. The codes from ocfArguments to ocfNotConfigured mean that this machine cannot run
// the resource at all.
const (
	ocfOK              = 0
	ocfArguments       = 2
	ocfNotInstalled    = 5
	ocfNotConfigured   = 6
	ocfNotRunning      = 7
	ocfRunningPromoted = 8
	ocfFailedPromoted  = 9
)

// agent is a resource agent (Open Cluster Framework, 1.1).
type agent struct {
	path           string
	instance       string
	env            []string
	secrets        secret.Known // which the agent may repeat in its output
	programTracker programTracker
	// untracked is set for a publisher's agent, whose calls the programTracker must not know: they
	// run concurrently with the group's other operations, which kill all tracked programs. The
	// publisher repairs the effect of an abandoned call anyway.
	untracked bool

	once   sync.Once
	limits map[string]time.Duration
}

// newAgent returns the agent provider:kind with the environment that it would get from Pacemaker.
// with holds its parameters as NAME=VALUE. instance is the resource's unique name, which the agent
// gets as OCF_RESOURCE_INSTANCE.
func newAgent(tracker programTracker, provider, kind, instance string, with []string) *agent {
	env := []string{
		"PATH=" + tracker.standInsDir() + ":/usr/sbin:/usr/bin:/sbin:/bin",
		"LC_ALL=C",
		"HOME=/root",
		"HA_SBIN_DIR=" + tracker.standInsDir(),
		scoresEnv + "=" + tracker.scoresDir(),
		"OCF_ROOT=" + ocfRoot,
		"OCF_RA_VERSION_MAJOR=1",
		"OCF_RA_VERSION_MINOR=1",
		"OCF_RESOURCE_INSTANCE=" + instance,
		"OCF_RESOURCE_TYPE=" + kind,
		"OCF_RESOURCE_PROVIDER=" + provider,
		"OCF_CHECK_LEVEL=0",
		"OCF_RESKEY_crm_feature_set=3.16.1",
		"HA_LOGFACILITY=none",
	}
	for _, parameter := range with {
		env = append(env, "OCF_RESKEY_"+parameter)
	}

	// Holdfast's own agents take no secrets, and their messages must be able to name what is
	// missing.
	secrets := secret.Known{}
	if provider != cloudProvider {
		secrets.AddParameters(with...)
	}

	return &agent{
		path:           agentPath(provider, kind),
		instance:       instance,
		env:            env,
		secrets:        secrets,
		programTracker: tracker,
	}
}

// call runs an action of the agent. It returns an error only if there is no exit code. why explains
// a nonzero code. The agent is told interval as its monitoring interval, and the time until ctx's
// deadline as its timeout. A missing agent yields the code ocfNotInstalled.
func (a *agent) call(ctx context.Context, action string, interval time.Duration) (code int, why string, err error) {
	if _, err := os.Stat(a.path); errors.Is(err, os.ErrNotExist) {
		return ocfNotInstalled, fmt.Sprintf(
			"resource agent %s is not installed on this node; install its package, which is usually resource-agents",
			a.path), nil
	}

	env := slices.Clone(a.env)
	env = append(env, fmt.Sprintf("OCF_RESKEY_CRM_meta_interval=%d", interval.Milliseconds()))
	if deadline, ok := ctx.Deadline(); ok {
		env = append(env, fmt.Sprintf("OCF_RESKEY_CRM_meta_timeout=%d", max(time.Until(deadline), 0).Milliseconds()))
	}

	// A monitor starts and stops nothing, so an abandoned one need not be tracked.
	runProgram := run
	if action != "monitor" && !a.untracked {
		runProgram = a.programTracker.run
	}
	code, out, err := runProgram(ctx, env, a.path, action)
	if err != nil {
		return code, err.Error(), err // there is no exit status
	}
	return code, reason(a.secrets.Hide(out), code), nil
}

// reason extracts the human-readable failure reason from an agent's output. It prefers the last
// "ocf-exit-reason:" line, then the last line of any kind, and falls back on the exit code.
func reason(output string, code int) string {
	why := lastLine(output)
	for line := range strings.Lines(output) {
		if text, ok := strings.CutPrefix(line, "ocf-exit-reason:"); ok {
			why = strings.TrimSpace(text)
		}
	}

	if why == "" {
		return fmt.Sprintf("the resource agent exited with status %d", code)
	}
	return why
}

// do runs an action of the agent, and turns its exit code into an error.
func (a *agent) do(ctx context.Context, action string) error {
	code, why, err := a.call(ctx, action, 0 /* interval */)
	switch {
	case err != nil:
		return err
	case code == ocfOK:
		return nil
	case code >= ocfArguments && code <= ocfNotConfigured:
		return &unableError{why}
	}
	return errors.New(why)
}

func (a *agent) start(ctx context.Context) error { return a.do(ctx, "start") }

func (a *agent) stop(ctx context.Context) error { return a.do(ctx, "stop") }

func (a *agent) check(ctx context.Context) (condition, error) {
	code, why, err := a.call(ctx, "monitor", 0 /* interval */)
	switch {
	case err != nil:
		return failing, err
	case code == ocfOK:
		return up, nil
	}
	return conditionFromCode(code, why)
}

// conditionFromCode maps the exit code of an unsuccessful monitor action to a condition. why
// becomes the text of the error. A promoted instance counts as up even if it has failed, because it
// must still be stopped.
func conditionFromCode(code int, why string) (condition, error) {
	switch {
	case code == ocfRunningPromoted || code == ocfFailedPromoted:
		return up, errors.New(why)
	case code == ocfNotRunning:
		return down, errors.New(why)
	case code >= ocfArguments && code <= ocfNotConfigured:
		return unclear, errors.New(why)
	}
	return failing, errors.New(why)
}

// metaTimeout limits an agent's meta-data action.
const metaTimeout = 10 * time.Second

// agentLimits caches the agents' advertised timeouts by path, so that an agent is not queried again
// while clients wait for it to start.
var agentLimits sync.Map

// limit implements resource. It uses the timeouts that the agent advertises.
func (a *agent) limit(action string) time.Duration {
	a.once.Do(func() {
		if known, ok := agentLimits.Load(a.path); ok {
			a.limits = known.(map[string]time.Duration)
			return
		}

		ctx, cancel := context.WithTimeout(context.Background(), metaTimeout)
		defer cancel()
		a.limits = a.readTimeouts(ctx)
		if a.limits != nil {
			agentLimits.Store(a.path, a.limits)
		}
	})

	if advertised := a.limits[action]; advertised > 0 {
		return advertised
	}
	return config.DefaultResourceTimeout
}

// metadata is the part of an agent's description of itself that Holdfast uses.
type metadata struct {
	Parameters []struct {
		Name     string `xml:"name,attr"`
		Required string `xml:"required,attr"`
		Content  struct {
			Default string `xml:"default,attr"`
		} `xml:"content"`
	} `xml:"parameters>parameter"`
	Actions []struct {
		Name    string `xml:"name,attr"`
		Timeout string `xml:"timeout,attr"`
	} `xml:"actions>action"`
}

func (a *agent) metadata(ctx context.Context) (meta metadata, err error) {
	text, err := output(ctx, a.env, a.path, "meta-data")
	if err != nil {
		return meta, err
	}

	decoder := xml.NewDecoder(bytes.NewReader(text))
	// Some agents declare another encoding, which matters only for their descriptions.
	decoder.CharsetReader = func(_ string, r io.Reader) (io.Reader, error) { return r, nil }
	err = decoder.Decode(&meta)
	return meta, err
}

// readTimeouts returns the action timeouts from the agent's metadata.
func (a *agent) readTimeouts(ctx context.Context) map[string]time.Duration {
	meta, err := a.metadata(ctx)
	if err != nil {
		return nil
	}

	limits := map[string]time.Duration{}
	for _, action := range meta.Actions {
		// Some agents have monitors of several depths; use the longest timeout for all of them.
		limits[action.Name] = max(limits[action.Name], agentTime(action.Timeout))
	}
	return limits
}

// agentTime parses a duration as agents write it: 20, 20s, 1min, 500ms. It returns 0 if text is
// invalid.
func agentTime(text string) time.Duration {
	text = strings.TrimSpace(text)
	if text != "" && strings.Trim(text, "0123456789") == "" {
		text += "s"
	}
	text = strings.Replace(text, "min", "m", 1)
	text = strings.Replace(text, "sec", "s", 1)

	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return 0
	}
	return d
}
