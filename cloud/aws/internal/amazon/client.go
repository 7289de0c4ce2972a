// Package amazon connects to AWS on behalf of the local instance, classifies the API's errors, and
// describes IAM permissions.
package amazon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"
	"github.com/aws/aws-sdk-go-v2/service/autoscaling"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"
	"github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"
)

// The SDK retries a call only briefly. Callers retry for longer, and report the error meanwhile.
const (
	requestTimeout = 10 * time.Second
	attempts       = 3
	maxBackoff     = time.Second
)

// Client calls AWS with the credentials of the local instance.
type Client struct {
	EC2         *ec2.Client
	Route53     *route53.Client
	AutoScaling *autoscaling.Client
	CloudWatch  *cloudwatch.Client
	// InstanceID is the ID of the local instance, and Zone is its availability zone.
	InstanceID, Zone string

	metadata *imds.Client
}

// Connect identifies the local instance. The SDK's usual settings select credentials and endpoints.
func Connect(ctx context.Context, options ...func(*config.LoadOptions) error) (*Client, error) {
	defaults := []func(*config.LoadOptions) error{
		config.WithHTTPClient(awshttp.NewBuildableClient().WithTimeout(requestTimeout)),
		config.WithLogger(logging.Nop{}),
		config.WithRetryer(func() aws.Retryer {
			return retry.NewStandard(func(o *retry.StandardOptions) {
				o.MaxAttempts = attempts
				o.MaxBackoff = maxBackoff
				o.RateLimiter = ratelimit.None // Otherwise the SDK stops retrying after many failures.
			})
		}),
	}
	cfg, err := config.LoadDefaultConfig(ctx, slices.Concat(defaults, options)...)
	if err != nil {
		return nil, fmt.Errorf("load the AWS settings: %w", err)
	}

	client := &Client{metadata: imds.NewFromConfig(cfg)}
	self, err := client.metadata.GetInstanceIdentityDocument(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("the instance metadata service does not respond; this must run on an EC2 instance: %w",
			err)
	}
	client.InstanceID = self.InstanceID
	client.Zone = self.AvailabilityZone

	cfg.Region = self.Region
	client.EC2 = ec2.NewFromConfig(cfg)
	client.Route53 = route53.NewFromConfig(cfg)
	client.AutoScaling = autoscaling.NewFromConfig(cfg)
	client.CloudWatch = cloudwatch.NewFromConfig(cfg)
	return client, nil
}

// Metadata returns an item of the instance's metadata.
func (c *Client) Metadata(ctx context.Context, path string) (string, error) {
	out, err := c.metadata.GetMetadata(ctx, &imds.GetMetadataInput{Path: path})
	if err != nil {
		return "", fmt.Errorf("read the instance metadata %s: %w", path, err)
	}
	defer out.Content.Close()

	text, err := io.ReadAll(out.Content)
	if err != nil {
		return "", fmt.Errorf("read the instance metadata %s: %w", path, err)
	}
	return strings.TrimSpace(string(text)), nil
}

// Describe returns an instance. An instance that AWS does not know is an error, never evidence that
// it is off: the ID may be mistyped or too new.
func (c *Client) Describe(ctx context.Context, id string) (*types.Instance, error) {
	out, err := c.EC2.DescribeInstances(ctx, &ec2.DescribeInstancesInput{InstanceIds: []string{id}})
	if err != nil {
		return nil, err
	}

	for _, reservation := range out.Reservations {
		for i := range reservation.Instances {
			instance := &reservation.Instances[i]
			if aws.ToString(instance.InstanceId) == id && instance.State != nil {
				return instance, nil
			}
		}
	}
	return nil, fmt.Errorf("AWS does not list instance %s", id)
}

// IsOff reports whether an instance was not executing when it was described.
func IsOff(instance *types.Instance) bool {
	state := instance.State.Name
	return state == types.InstanceStateNameStopped || state == types.InstanceStateNameTerminated
}

// PowerOff asks AWS to stop an instance without waiting for its operating system, and reports
// whether it is off. Unlike the result of Describe, that answer is never out of date.
func (c *Client) PowerOff(ctx context.Context, id string) (off bool, err error) {
	out, err := c.EC2.StopInstances(ctx, stopInput(id, false /* dryRun */))
	if err != nil {
		return false, err
	}

	stopped := func(change types.InstanceStateChange) bool {
		return change.CurrentState != nil && change.CurrentState.Name == types.InstanceStateNameStopped
	}
	return slices.ContainsFunc(out.StoppingInstances, stopped), nil
}

// DryRunPowerOff is a dry run of PowerOff. If the call would be permitted, AWS answers with the
// error code DryRunOperation.
func (c *Client) DryRunPowerOff(ctx context.Context, id string) error {
	_, err := c.EC2.StopInstances(ctx, stopInput(id, true /* dryRun */))
	return err
}

func stopInput(id string, dryRun bool) *ec2.StopInstancesInput {
	return &ec2.StopInstancesInput{
		InstanceIds:    []string{id},
		Force:          new(true),
		SkipOsShutdown: new(true),
		DryRun:         &dryRun,
	}
}

// Refusal is an error that neither a retry nor another instance would fix.
type Refusal struct{ error }

// Unwrap returns the reason for the refusal.
func (r Refusal) Unwrap() error { return r.error }

// Refuse returns a Refusal.
func Refuse(format string, args ...any) error { return Refusal{fmt.Errorf(format, args...)} }

// Refused reports whether err is a Refusal or a missing permission.
func Refused(err error) bool { return errors.As(err, new(Refusal)) || Denied(err) }

// FromAPI reports whether err is the failure of a call to AWS, whether or not AWS answered.
func FromAPI(err error) bool { return errors.As(err, new(*smithy.OperationError)) }

// Code returns the API's error code, or "".
func Code(err error) string {
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		return e.ErrorCode()
	}
	return ""
}

// Denied reports whether err means that a permission is missing.
func Denied(err error) bool {
	return slices.Contains([]string{"UnauthorizedOperation", "AccessDenied", "AccessDeniedException"}, Code(err))
}

// IsServiceFailure reports whether err is a failure of the service, as opposed to throttling or a
// problem with the request or the connection.
func IsServiceFailure(err error) bool {
	response, responded := errors.AsType[*awshttp.ResponseError](err)
	_, throttled := retry.DefaultThrottleErrorCodes[Code(err)]
	return responded && response.HTTPStatusCode() >= http.StatusInternalServerError && !throttled
}

// Text formats an error on one line. It omits request IDs, so that a repeated failure reads the
// same each time.
func Text(err error) string {
	call, isCall := errors.AsType[*smithy.OperationError](err)
	answer, answered := errors.AsType[smithy.APIError](err)
	text := err.Error()

	switch {
	case isCall && Denied(err):
		advice := "the instance's role may not call " + call.Operation() +
			"; `holdfast-aws policy` prints the permissions that it needs"
		text = strings.Replace(text, call.Error(), advice, 1)
	case isCall && answered:
		summary := fmt.Sprintf("%s: %s: %s", call.Operation(), answer.ErrorCode(), answer.ErrorMessage())
		text = strings.Replace(text, call.Error(), summary, 1)
	}
	return strings.ReplaceAll(text, "\n", "; ")
}

// Filter returns a filter for EC2's Describe calls.
func Filter(name string, values ...string) types.Filter {
	return types.Filter{Name: &name, Values: values}
}

// Sleep waits for d. If ctx is done first, it returns the cause of the cancellation.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// IsID reports whether text has the form of an ID with the given prefix, such as "vol".
func IsID(prefix, text string) bool {
	digits, ok := strings.CutPrefix(text, prefix+"-")
	return ok && digits != "" && strings.Trim(digits, "0123456789abcdef") == ""
}
