package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Names used in the demo cluster.
const (
	clusterName = "demo"
	// Volume is the name of the volume.
	Volume = "demo"
	// Export is the path that clients mount.
	Export = "/data"
)

// Form creates the cluster as an administrator would: init on the first node, a token and a join
// for each other node, and then a volume. It returns the leader once all nodes are running and all
// replicas of the volume are in sync. It reports each step to note.
func (c *Cluster) Form(ctx context.Context, note func(format string, args ...any)) (leader *Node, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout,
		errors.New("the cluster did not start within "+startTimeout.String()))
	defer cancel()

	if err := c.FormNodes(ctx, note); err != nil {
		return nil, err
	}

	err = c.retry(ctx, c.Nodes[0], func(admin *client.Client) error {
		_, err := admin.CreateVolume(ctx, api.VolumeRequest{Spec: c.volume(), Force: true})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create the volume: %w", err)
	}
	return c.AwaitInSync(ctx, startTimeout)
}

// FormNodes creates the cluster and starts its nodes, as Form does, but creates no volume.
func (c *Cluster) FormNodes(ctx context.Context, note func(format string, args ...any)) error {
	first := c.Nodes[0]
	err := c.command(ctx, "" /* input */, "init", "--cluster", clusterName, "--name", first.Name, "--data", first.Dir,
		"--peer", first.Peer, "--no-start")
	if err != nil {
		return err
	}
	if err := c.Start(first); err != nil {
		return err
	}
	note("node %s created the cluster (holdfast init)", first.Name)

	for _, node := range c.Nodes[1:] {
		if err := c.join(ctx, node); err != nil {
			return err
		}
		note("node %s joined as a %s node (holdfast join)", node.Name, node.role())
	}

	// Wait until the first node responds. If it is the only one, no join has waited for that.
	return c.retry(ctx, first, func(admin *client.Client) error {
		_, err := admin.Status(ctx, true /* local */)
		return err
	})
}

// VolumeFlags returns the flags of `holdfast volume add` for a volume like that of Form.
func (c *Cluster) VolumeFlags() []string {
	return []string{
		"--listen", c.Addr, "--copies", strconv.Itoa(c.volume().Copies), "--export", Export, "--mode", "1777",
		"--client", "127.0.0.0/8:rw,no_root_squash,insecure", "--force",
	}
}

// Holdfast runs a command of the cluster's binary on a node.
func (c *Cluster) Holdfast(ctx context.Context, node *Node, args ...string) error {
	return c.command(ctx, "" /* input */, append(args, "--data", node.Dir)...)
}

// volume returns the configuration of the demo volume.
func (c *Cluster) volume() config.VolumeSpec {
	dataNodes := slices.DeleteFunc(slices.Clone(c.Nodes), func(node *Node) bool { return node.Witness })
	volume := config.NewVolume(Volume)
	volume.Copies = len(dataNodes)
	volume.Address.Kind = config.AddressListen
	volume.Listen = c.Addr

	export := config.NewExport(Export)
	export.Mode = 0o1777
	export.Clients = []config.Client{{Match: "127.0.0.0/8", Options: []string{"rw", "no_root_squash", "insecure"}}}
	volume.Exports = []config.Export{export}
	return volume
}

// join adds a node to the cluster that the first node created, and starts it.
func (c *Cluster) join(ctx context.Context, node *Node) error {
	var token api.TokenResult
	err := c.retry(ctx, c.Nodes[0], func(admin *client.Client) (err error) {
		token, err = admin.CreateToken(ctx, api.TokenRequest{Role: string(node.role()), Lifetime: tokenLifetime})
		return err
	})
	if err != nil {
		return fmt.Errorf("create a token for node %s: %w", node.Name, err)
	}

	err = c.command(ctx, token.Token, "join", token.Address, "--token", "-", "--name", node.Name, "--data", node.Dir,
		"--peer", node.Peer, "--no-start")
	if err != nil {
		return err
	}
	return c.Start(node)
}

// tokenLifetime is how long a token can be used.
const tokenLifetime = time.Minute

func (n *Node) role() cluster.Role {
	if n.Witness {
		return cluster.RoleWitness
	}
	return cluster.RoleData
}

// retry repeats a request to a newly started node until the node is listening and its cluster is
// ready.
func (c *Cluster) retry(ctx context.Context, node *Node, ask func(admin *client.Client) error) error {
	for {
		err := ask(node.api)
		notListening := errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
		starting := notListening || api.HTTPStatus(err) == http.StatusServiceUnavailable
		if !starting {
			return err
		}

		if err := node.checkAlive(); err != nil {
			return err
		}
		if !wait.Pause(ctx, 10*time.Millisecond) {
			return errors.Join(context.Cause(ctx), err)
		}
	}
}

// command runs a holdfast subcommand, with input as its standard input. Its output is used only for
// the error.
func (c *Cluster) command(ctx context.Context, input string, args ...string) error {
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, c.binary, args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &out
	cmd.Env = environment()
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("holdfast %s: %w\n%s", args[0], err, bytes.TrimSpace(out.Bytes()))
	}
	return nil
}

// environment returns this process's environment without the variables that would reconfigure the
// nodes.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "HOLDFAST_") || strings.HasPrefix(v, "NOTIFY_SOCKET=")
	})
}
