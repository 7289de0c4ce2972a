package cli

import (
	"context"
	"crypto"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/replica"
)

// client returns a client for the node that the flags select.
func (o *options) client() (*api.Client, error) {
	if o.node == "" {
		if o.cert != "" {
			return nil, usagef("--cert is for a remote node: specify the node with --node")
		}
		return api.NewClient(o.dataDir()), nil
	}
	if o.data != "" {
		return nil, usagef("--data selects the local node and --node a remote node: use only one of them")
	}
	file := o.cert
	if file == "" {
		file = os.Getenv("HOLDFAST_CERT")
	}
	if file == "" {
		return nil, usagef("a remote node requires a certificate: create one on a node with `holdfast cert create`, and pass the file with --cert")
	}
	creds, err := loadAdmin(file)
	if err != nil {
		return nil, withCode(ExitUsage, fmt.Errorf("read %s: %w", file, err))
	}
	address := withPort(o.node)
	dialer := &link.Dialer{Creds: creds}
	return api.NewRemoteClient("the node at "+address, "", func(ctx context.Context) (net.Conn, error) {
		conn, err := dialer.Dial(ctx, address, 0, link.ProtoAPI)
		if err != nil {
			return nil, err // return a nil net.Conn, not an interface holding a nil *link.Conn
		}
		// A witness in the path could otherwise pose as the data node that was named.
		if replica.IsWitness(conn.Peer().Node) {
			conn.Close()
			return nil, fmt.Errorf("node %s at that address is a witness: specify a data node", conn.Peer().Name)
		}
		return conn, nil
	}), nil
}

// withPort adds the default node port to an address that has no port.
func withPort(address string) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(config.DefaultPort))
}

// loadAdmin reads the output of `cert create`: a certificate, its key and the cluster's CA
// certificates. They may be in any order, except that the certificate must precede the CA
// certificates.
func loadAdmin(file string) (*identity.Credentials, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return parseAdmin(text)
}

func parseAdmin(text []byte) (*identity.Credentials, error) {
	var cert, ca []byte
	var key crypto.Signer
	for {
		var block *pem.Block
		if block, text = pem.Decode(text); block == nil {
			break
		}
		switch one := pem.EncodeToMemory(block); {
		case block.Type == "PRIVATE KEY":
			k, err := identity.ParseKey(one)
			if err != nil {
				return nil, fmt.Errorf("parse the private key: %w", err)
			}
			key = k
		case block.Type == "CERTIFICATE" && cert == nil:
			cert = one
		case block.Type == "CERTIFICATE":
			ca = append(ca, one...)
		}
	}
	if cert == nil || ca == nil || key == nil {
		return nil, errors.New("the file must contain a certificate, its private key, and the cluster's certificate authority in PEM format, as `holdfast cert create` prints them")
	}
	return identity.NewCredentials(cert, key, ca)
}

// askTimeout limits requests that a node can answer on its own.
const askTimeout = 15 * time.Second

// ask calls f with a client and shows a progress message if f is slow.
func ask[T any](cmd *cobra.Command, o *options, f func(ctx context.Context, c *api.Client) (T, error)) (T, error) {
	c, err := o.client()
	if err != nil {
		var none T
		return none, err
	}
	defer c.Close()
	return withProgress(cmd.Context(), o, "waiting for the node to respond", func(ctx context.Context) (T, error) { return f(ctx, c) })
}

// status fetches the cluster's status.
func (o *options) status(ctx context.Context, c *api.Client) (api.Status, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()
	s, err := c.Status(ctx, false)
	if err == nil && s.Verdict.Severity == "" {
		alert.Fill(&s) // the node runs an earlier release
	}
	return s, withCause(ctx, err)
}

// state fetches the configuration.
func (o *options) state(ctx context.Context, c *api.Client) (*cluster.State, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()
	s, err := c.State(ctx)
	return s, withCause(ctx, err)
}

var errNoAnswer = fmt.Errorf("the node did not respond within %v: check its log", askTimeout)

// withCause adds the context's cause to the error of a request that timed out.
func withCause(ctx context.Context, err error) error {
	if err != nil && errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	return err
}

// do executes a cluster command.
func (o *options) do(cmd *cobra.Command, command cluster.Command) (cluster.Result, error) {
	c, err := o.client()
	if err != nil {
		return cluster.Result{}, err
	}
	defer c.Close()
	return withProgress(cmd.Context(), o, "waiting for the cluster to accept the change", func(ctx context.Context) (cluster.Result, error) { return c.Do(ctx, command) })
}
