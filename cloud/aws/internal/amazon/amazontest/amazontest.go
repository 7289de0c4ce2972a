// Package amazontest connects tests to the model of package awstest.
package amazontest

import (
	"context"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/config"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/test/awstest"
)

// Delay is how long the model takes to change a state.
const Delay = 20 * time.Millisecond

// New returns a cloud with the range 10.0.0.0/16, and hides the machine's own AWS settings.
func New(t *testing.T) *awstest.Cloud {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_CONFIG_FILE", os.DevNull)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)

	return awstest.New(t, awstest.Options{Range: "10.0.0.0/16", Delay: Delay})
}

// Serve returns the URL at which an instance reaches the cloud.
func Serve(t *testing.T, cloud *awstest.Cloud, instance *awstest.Instance) string {
	server := httptest.NewServer(cloud.Handler(instance))
	t.Cleanup(server.Close)
	return server.URL
}

// Connect returns the client of an instance. It retries without pausing.
func Connect(t *testing.T, cloud *awstest.Cloud, instance *awstest.Instance) *amazon.Client {
	t.Helper()
	shortBackoff := func(o *config.LoadOptions) error {
		standard := o.Retryer
		o.Retryer = func() aws.Retryer { return retry.AddWithMaxBackoffDelay(standard(), time.Millisecond) }
		return nil
	}

	url := Serve(t, cloud, instance)
	client, err := amazon.Connect(t.Context(), config.WithBaseEndpoint(url), config.WithEC2IMDSEndpoint(url),
		shortBackoff)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// Connector is like Connect, for code that connects by itself.
func Connector(
	t *testing.T, cloud *awstest.Cloud, instance *awstest.Instance,
) func(context.Context) (*amazon.Client, error) {
	client := Connect(t, cloud, instance)
	return func(context.Context) (*amazon.Client, error) { return client, nil }
}

// Restrict makes the cloud refuse every call that the policy for the permissions does not allow.
func Restrict(t *testing.T, cloud *awstest.Cloud, all []amazon.Permission) {
	t.Helper()
	text, err := amazon.Policy(all)
	if err != nil {
		t.Fatal(err)
	}
	if err := cloud.SetPolicy(text); err != nil {
		t.Fatal(err)
	}
}

// RequireAllUsed fails the test if a permission was not needed for any of the calls.
func RequireAllUsed(t *testing.T, calls []string, all []amazon.Permission) {
	t.Helper()
	for _, permission := range all {
		if !slices.Contains(calls, permission.Action) {
			t.Errorf("got no call of %s, want one because the policy allows it", permission.Action)
		}
	}
}
