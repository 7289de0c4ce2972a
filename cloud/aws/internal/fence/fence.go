// Package fence is a fence agent whose power switch is stopping an EC2 instance.
package fence

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

// Name is the agent's program name.
const Name = "fence_holdfast_aws"

// Exit codes of a fence agent.
const (
	exitOK     = 0
	exitFailed = 1
	exitOff    = 2
)

// defaultTimeout is below Holdfast's limit for a fence agent, so that the agent can say what it is
// waiting for. Holdfast then runs it again.
const defaultTimeout = 35 * time.Second

// Request is the input of the agent.
type Request struct {
	Action, Instance string
	Timeout          time.Duration
	// Poll is the interval between queries while the instance changes its state.
	Poll time.Duration
}

// Parse reads parameters of the form name=value.
func Parse(lines []string) (*Request, error) {
	request := &Request{Timeout: defaultTimeout, Poll: time.Second}
	for _, line := range lines {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch name {
		case "", "nodename", "agent":
			// Blank lines are ignored, and so are the two parameters that Pacemaker adds.
		case "action":
			request.Action = value
		case "plug", "port":
			request.Instance = value
		case "power_timeout":
			seconds, err := strconv.ParseUint(value, 10, 16)
			if err != nil || seconds == 0 {
				return nil, fmt.Errorf("power_timeout=%s is not a number of seconds", value)
			}
			request.Timeout = time.Duration(seconds) * time.Second
		default:
			if !strings.HasPrefix(name, "#") {
				return nil, fmt.Errorf("%s has no parameter %s; its parameters are plug and power_timeout", Name, name)
			}
		}
	}

	if request.Action != "metadata" && !amazon.IsID("i", request.Instance) {
		return nil, fmt.Errorf("%s needs plug=INSTANCE-ID, such as plug=i-0123456789abcdef0", Name)
	}
	return request, nil
}

// Run executes the request and returns the agent's exit code.
func (r *Request) Run(
	ctx context.Context, connect func(context.Context) (*amazon.Client, error), stdout, stderr io.Writer,
) int {
	if r.Action == "metadata" {
		fmt.Fprint(stdout, metadata)
		return exitOK
	}

	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	client, err := connect(ctx)
	if err != nil {
		fmt.Fprintln(stderr, amazon.Text(err))
		return exitFailed
	}

	code, err := r.execute(ctx, client, stdout)
	if err != nil {
		fmt.Fprintln(stderr, amazon.Text(err))
		return exitFailed
	}
	return code
}

// execute performs an action that calls AWS. The exit code applies only if there is no error.
func (r *Request) execute(ctx context.Context, client *amazon.Client, stdout io.Writer) (int, error) {
	if client.InstanceID == r.Instance {
		return exitFailed, fmt.Errorf("%s is this instance; a node's device must name that node's own instance",
			r.Instance)
	}

	switch r.Action {
	case "status":
		off, err := r.status(ctx, client)
		if err != nil {
			return exitFailed, err
		}
		if off {
			fmt.Fprintln(stdout, "Status: OFF")
			return exitOff, nil
		}
		fmt.Fprintln(stdout, "Status: ON")
		return exitOK, nil
	case "monitor":
		_, err := r.status(ctx, client)
		return exitOK, err
	case "off":
		return exitOK, r.await(ctx, client, r.off)
	case "on":
		return exitOK, r.await(ctx, client, r.on)
	case "reboot":
		if err := r.await(ctx, client, r.off); err != nil {
			return exitFailed, err
		}
		return exitOK, r.await(ctx, client, r.on)
	default:
		return exitFailed, fmt.Errorf("unknown action %q; use status, monitor, off, on, reboot or metadata", r.Action)
	}
}

// status reports whether the instance is off. If it is not, status also verifies the permission to
// stop it, so that a missing permission is noticed before a failure.
func (r *Request) status(ctx context.Context, client *amazon.Client) (off bool, err error) {
	instance, err := client.Describe(ctx, r.Instance)
	if err != nil {
		return false, err
	}
	if amazon.IsOff(instance) {
		return true, nil
	}

	if err := client.DryRunPowerOff(ctx, r.Instance); amazon.Denied(err) {
		return false, err
	}
	return false, nil
}

// powerStep tries to change the state of an instance, and reports whether that is done.
type powerStep func(context.Context, *amazon.Client, *types.Instance) (done bool, err error)

// await repeats step until it reports that it is done, it fails in a way that a retry would not
// fix, or ctx ends. In the last case, the error says why the step was not done yet.
func (r *Request) await(ctx context.Context, client *amazon.Client, step powerStep) error {
	var lastErr error
	for {
		err := r.attempt(ctx, client, step)
		if err == nil {
			return nil
		}

		// These codes mean that the instance is protected, or of a kind that cannot be stopped. A
		// retry would not help.
		code := amazon.Code(err)
		unstoppable := code == "OperationNotPermitted" || code == "UnsupportedOperation"
		if amazon.Refused(err) || unstoppable {
			return err
		}

		// An attempt that the timeout has cut short says less than the one before it.
		cutShort := ctx.Err() != nil
		if lastErr == nil || !cutShort {
			lastErr = err
		}
		if amazon.Sleep(ctx, r.Poll) != nil {
			return lastErr
		}
	}
}

// attempt runs step once. It returns nil if the step is done, and otherwise the reason why not.
func (r *Request) attempt(ctx context.Context, client *amazon.Client, step powerStep) error {
	instance, err := client.Describe(ctx, r.Instance)
	if err != nil {
		return err
	}

	done, err := step(ctx, client, instance)
	if done {
		return nil
	}
	if err != nil {
		return err
	}
	return fmt.Errorf("%s is still %s", r.Instance, instance.State.Name)
}

// terminating reports whether an instance has been or is being terminated. Termination is final, so
// this is the only described state that the power steps trust. Any other may be out of date.
func terminating(instance *types.Instance) bool {
	state := instance.State.Name
	return state == types.InstanceStateNameTerminated || state == types.InstanceStateNameShuttingDown
}

// off is the powerStep that stops the instance.
func (r *Request) off(ctx context.Context, client *amazon.Client, instance *types.Instance) (bool, error) {
	if terminating(instance) {
		return amazon.IsOff(instance), nil
	}

	// A stop takes seconds, in which two instances could stop each other. An instance that is being
	// stopped therefore leaves its partner alone.
	self, err := client.Describe(ctx, client.InstanceID)
	if err != nil {
		return false, err
	}
	if self.State.Name != types.InstanceStateNameRunning {
		return false, amazon.Refuse("this instance is %s itself, and leaves %s running", self.State.Name, r.Instance)
	}
	return client.PowerOff(ctx, r.Instance)
}

// on is the powerStep that starts the instance.
func (r *Request) on(ctx context.Context, client *amazon.Client, instance *types.Instance) (bool, error) {
	if terminating(instance) {
		return false, amazon.Refuse("%s was terminated and cannot be started", r.Instance)
	}

	// AWS refuses this while the instance is stopping.
	_, err := client.EC2.StartInstances(ctx, &ec2.StartInstancesInput{InstanceIds: []string{r.Instance}})
	return err == nil, err
}

// Permissions lists the calls that the agent makes.
func (r *Request) Permissions() []amazon.Permission {
	instance := []amazon.Grant{{Resource: amazon.EC2ARN("instance", r.Instance)}}
	tryDescribe := func(ctx context.Context, client *amazon.Client) error {
		_, err := client.Describe(ctx, r.Instance)
		return err
	}
	tryStop := func(ctx context.Context, client *amazon.Client) error {
		return client.DryRunPowerOff(ctx, r.Instance)
	}
	tryStart := func(ctx context.Context, client *amazon.Client) error {
		input := &ec2.StartInstancesInput{InstanceIds: []string{r.Instance}, DryRun: new(true)}
		_, err := client.EC2.StartInstances(ctx, input)
		return err
	}

	return []amazon.Permission{
		{Action: "ec2:DescribeInstances", Try: tryDescribe},
		{Action: "ec2:StopInstances", Grants: instance, Try: tryStop},
		{Action: "ec2:StartInstances", Grants: instance, Try: tryStart},
	}
}

//nolint:lll // the long lines are embedded text, not code
const metadata = `<?xml version="1.0"?>
<resource-agent name="` + Name + `" shortdesc="Fence agent for Amazon EC2">
<longdesc>Stops an EC2 instance in the same region by force, and waits until AWS reports it as stopped. It uses the role of the local instance.</longdesc>
<vendor-url>https://aws.amazon.com/ec2/</vendor-url>
<parameters>
<parameter name="action" unique="0" required="1"><content type="string"/><shortdesc lang="en">The action</shortdesc></parameter>
<parameter name="plug" unique="0" required="1"><content type="string"/><shortdesc lang="en">The ID of the instance</shortdesc></parameter>
<parameter name="power_timeout" unique="0" required="0"><content type="second" default="35"/><shortdesc lang="en">How long to wait for the instance</shortdesc></parameter>
</parameters>
<actions>
<action name="on" automatic="0"/>
<action name="off"/>
<action name="reboot"/>
<action name="status"/>
<action name="monitor"/>
<action name="metadata"/>
</actions>
</resource-agent>
`
