// Package fence is a fence agent whose power switch is stopping an EC2 instance.
package fence

import (
	"cmp"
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
	r := &Request{Timeout: defaultTimeout, Poll: time.Second}
	for _, line := range lines {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), "="); name {
		case "", "nodename", "agent": // Pacemaker adds these
		case "action":
			r.Action = value
		case "plug", "port":
			r.Instance = value
		case "power_timeout":
			seconds, err := strconv.ParseUint(value, 10, 16)
			if err != nil || seconds == 0 {
				return nil, fmt.Errorf("power_timeout=%s is not a number of seconds", value)
			}
			r.Timeout = time.Duration(seconds) * time.Second
		default:
			if !strings.HasPrefix(name, "#") {
				return nil, fmt.Errorf("%s has no parameter %s; its parameters are plug and power_timeout", Name, name)
			}
		}
	}
	if r.Action != "metadata" && !amazon.IsID("i", r.Instance) {
		return nil, fmt.Errorf("%s needs plug=INSTANCE-ID, such as plug=i-0123456789abcdef0", Name)
	}
	return r, nil
}

// Run executes the request and returns the agent's exit code.
func (r *Request) Run(ctx context.Context, connect func(context.Context) (*amazon.Client, error), stdout, stderr io.Writer) int {
	if r.Action == "metadata" {
		fmt.Fprint(stdout, metadata)
		return exitOK
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	code := exitOK
	c, err := connect(ctx)
	switch {
	case err != nil:
	case c.Instance == r.Instance:
		err = fmt.Errorf("%s is this instance; a node's device must name that node's own instance", r.Instance)
	case r.Action == "status", r.Action == "monitor":
		var off bool
		if off, err = r.status(ctx, c); err == nil && r.Action == "status" {
			state := "ON"
			if off {
				code, state = exitOff, "OFF"
			}
			fmt.Fprintln(stdout, "Status:", state)
		}
	case r.Action == "off":
		err = r.await(ctx, c, r.off)
	case r.Action == "on":
		err = r.await(ctx, c, r.on)
	case r.Action == "reboot":
		if err = r.await(ctx, c, r.off); err == nil {
			err = r.await(ctx, c, r.on)
		}
	default:
		err = fmt.Errorf("unknown action %q; use status, monitor, off, on, reboot or metadata", r.Action)
	}
	if err != nil {
		fmt.Fprintln(stderr, amazon.Text(err))
		return exitFailed
	}
	return code
}

// status reports whether the instance is off. If it is not, status also verifies the permission to
// stop it, so that a missing permission is noticed before a failure.
func (r *Request) status(ctx context.Context, c *amazon.Client) (off bool, err error) {
	i, err := c.Describe(ctx, r.Instance)
	if err != nil || amazon.IsOff(i) {
		return err == nil, err
	}
	if err := c.TryPowerOff(ctx, r.Instance); amazon.Denied(err) {
		return false, err
	}
	return false, nil
}

// await repeats step until it is done.
func (r *Request) await(ctx context.Context, c *amazon.Client, step func(context.Context, *amazon.Client, *types.Instance) (done bool, err error)) error {
	var last error
	for {
		i, err := c.Describe(ctx, r.Instance)
		if err == nil {
			var done bool
			done, err = step(ctx, c, i)
			if done {
				return nil
			}
			err = cmp.Or(err, fmt.Errorf("%s is still %s", r.Instance, i.State.Name))
		}
		if amazon.Refused(err) || amazon.Code(err) == "OperationNotPermitted" || amazon.Code(err) == "UnsupportedOperation" {
			return err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if amazon.Sleep(ctx, r.Poll) != nil {
			return last
		}
	}
}

// off and on trust a description only if the instance was terminated, which is final. Any other
// state may be out of date.
func (r *Request) off(ctx context.Context, c *amazon.Client, i *types.Instance) (bool, error) {
	if i.State.Name == types.InstanceStateNameTerminated || i.State.Name == types.InstanceStateNameShuttingDown {
		return amazon.IsOff(i), nil
	}
	// A stop takes seconds, in which the stopped instance could stop its partner too.
	self, err := c.Describe(ctx, c.Instance)
	if err != nil {
		return false, err
	}
	if self.State.Name != types.InstanceStateNameRunning {
		return false, amazon.Refuse("this instance is %s itself, and leaves %s running", self.State.Name, r.Instance)
	}
	return c.PowerOff(ctx, r.Instance)
}

func (r *Request) on(ctx context.Context, c *amazon.Client, i *types.Instance) (bool, error) {
	if i.State.Name == types.InstanceStateNameTerminated || i.State.Name == types.InstanceStateNameShuttingDown {
		return false, amazon.Refuse("%s was terminated and cannot be started", r.Instance)
	}
	// AWS refuses this while the instance is stopping.
	_, err := c.EC2.StartInstances(ctx, &ec2.StartInstancesInput{InstanceIds: []string{r.Instance}})
	return err == nil, err
}

// Permissions lists the calls that the agent makes.
func (r *Request) Permissions() []amazon.Permission {
	instance := []amazon.Grant{{Resource: amazon.EC2("instance", r.Instance)}}
	return []amazon.Permission{
		{Action: "ec2:DescribeInstances", Try: func(ctx context.Context, c *amazon.Client) error {
			_, err := c.Describe(ctx, r.Instance)
			return err
		}},
		{Action: "ec2:StopInstances", Grants: instance, Try: func(ctx context.Context, c *amazon.Client) error { return c.TryPowerOff(ctx, r.Instance) }},
		{Action: "ec2:StartInstances", Grants: instance, Try: func(ctx context.Context, c *amazon.Client) error {
			_, err := c.EC2.StartInstances(ctx, &ec2.StartInstancesInput{InstanceIds: []string{r.Instance}, DryRun: new(true)})
			return err
		}},
	}
}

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
