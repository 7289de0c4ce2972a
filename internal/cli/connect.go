package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

// client returns a client for the node that the flags select. The caller must close it.
func (o *options) client() (*client.Client, error) {
	if o.remoteNode == "" {
		if runtime.GOOS != "linux" {
			return nil, usagef("no node runs on this system: specify one with --node and --cert")
		}
		if o.certFile != "" {
			return nil, usagef("--cert is for a remote node: specify the node with --node")
		}
		return client.Local(o.dataDir()), nil
	}

	if o.data != "" {
		return nil, usagef("--data selects the local node and --node a remote node: use only one of them")
	}
	file := o.certFile
	if file == "" {
		file = os.Getenv("HOLDFAST_CERT")
	}
	if file == "" {
		return nil, usagef("a remote node requires a certificate: create one on a node with `holdfast cert add`, " +
			"and pass the file with --cert")
	}

	bundle, err := os.ReadFile(file)
	if err != nil {
		return nil, withCode(ExitUsage, fmt.Errorf("read the certificate: %w", err))
	}
	c, err := client.Remote(o.remoteNode, bundle)
	if err != nil {
		return nil, withCode(ExitUsage, fmt.Errorf("read %s: %w", file, err))
	}
	return c, nil
}

// askTimeout limits requests that a node can answer on its own.
const askTimeout = 15 * time.Second

// ask calls request with a client for the selected node, and closes the client afterward. It shows
// the node's progress if request is slow, and sets no time limit.
func ask[T any](
	cmd *cobra.Command, o *options, request func(ctx context.Context, c *client.Client) (T, error),
) (T, error) {
	return askSaying(cmd, o, "" /* doing */, request)
}

// askSaying is like ask, but shows the text in doing as the progress message until the node reports
// its own. An empty text selects a general message.
func askSaying[T any](
	cmd *cobra.Command, o *options, doing string, request func(ctx context.Context, c *client.Client) (T, error),
) (T, error) {
	c, err := o.client()
	if err != nil {
		var none T
		return none, err
	}
	defer c.Close()

	doing = cmp.Or(doing, "waiting for the node to respond")
	return withProgress(cmd.Context(), o, doing, func(ctx context.Context) (T, error) { return request(ctx, c) })
}

// promptly makes a request that the node can answer without waiting, and gives up after askTimeout.
func promptly[T any](ctx context.Context, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()

	v, err := request(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	return v, err
}

// status fetches the cluster's status, without the lists of clients.
func (o *options) status(ctx context.Context, c *client.Client) (api.Status, error) {
	return promptly(ctx, func(ctx context.Context) (api.Status, error) { return c.BriefStatus(ctx, false /* local */) })
}

// fullStatus fetches the cluster's status with the lists of clients.
func (o *options) fullStatus(ctx context.Context, c *client.Client) (api.Status, error) {
	return promptly(ctx, func(ctx context.Context) (api.Status, error) { return c.Status(ctx, false /* local */) })
}

// statusToList fetches the status for a command that prints only a part of it, and so lacks the
// alerts that would say that it may be old.
func (o *options) statusToList(ctx context.Context, c *client.Client) (api.Status, error) {
	status, err := o.statusToPrint(ctx, c)
	if err == nil {
		o.warnIfOld(&status)
	}
	return status, err
}

// mayBeOld starts the warnings, also the node's, that an answer may lack the latest changes.
const mayBeOld = "this may be out of date, because "

// warnIfOld warns if the node that has reported a status may lack the current settings.
func (o *options) warnIfOld(status *api.Status) {
	if status.Quorum.Leaderless > 0 || status.Quorum.Behind(status.Node) > 0 {
		o.warn([]string{mayBeOld + "node " + status.Node +
			" may lack the cluster's current settings; see `holdfast status`"})
	}
}

// config fetches the configuration for a command that changes something. It fails unless the node
// can confirm that the configuration is current.
func (o *options) config(ctx context.Context, c *client.Client) (*api.Config, error) {
	return o.knownConfig(api.RequireCurrent(ctx), c)
}

// knownConfig fetches the configuration as the node knows it, with a warning if it may be old.
func (o *options) knownConfig(ctx context.Context, c *client.Client) (*api.Config, error) {
	cfg, err := promptly(ctx, c.Config)
	return &cfg, err
}

// query is like ask, but gives up after askTimeout. It is for requests that the node can answer
// without waiting. request takes the client first, so that it can be a method expression such as
// (*client.Client).Volumes.
func query[T any](
	cmd *cobra.Command, o *options, request func(c *client.Client, ctx context.Context) (T, error),
) (T, error) {
	return ask(cmd, o, func(ctx context.Context, c *client.Client) (T, error) {
		return promptly(ctx, func(ctx context.Context) (T, error) { return request(c, ctx) })
	})
}

var errNoAnswer = fmt.Errorf("the node did not respond within %v: check its log", askTimeout)

// change is like ask for a request that changes the cluster's configuration. It also prints the
// warnings in the response.
func (o *options) change(
	cmd *cobra.Command, request func(ctx context.Context, c *client.Client) (api.Change, error),
) (api.Change, error) {
	res, err := askSaying(cmd, o, "waiting for the cluster to accept the change", request)
	o.warn(res.Warnings)
	return res, err
}

func (o *options) warn(warnings []string) {
	for _, text := range warnings {
		// A warning may come both in the header and in the body of a response. One reason why the
		// output may be old is enough.
		key := text
		if strings.HasPrefix(text, mayBeOld) {
			key = mayBeOld
		}
		if _, repeated := o.warned.LoadOrStore(key, true); !repeated {
			fmt.Fprintln(o.errOut, "warning:", text)
		}
	}
}
