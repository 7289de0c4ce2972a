package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

const defaultCertLifetime = 30 * 24 * time.Hour

func newCert(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Manage certificates for administrators on other machines",
		Long: `On a node, root may run every command. On other machines you need a certificate, which works with
any data node: ` + "`holdfast --node a.example.com --cert admin.pem status`" + `. Nodes have their own
certificates and renew them automatically.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast cert create alice --out alice.pem\n  holdfast cert list\n  holdfast cert revoke 1f2e3d",
	}
	cmd.AddCommand(newCertCreate(o), newCertList(o), newCertRevoke(o))
	return cmd
}

func newCertCreate(o *options) *cobra.Command {
	var lifetime time.Duration
	var file string
	var readOnly bool
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a certificate for an administrator or a monitoring system",
		Long: `Create a key and have the cluster sign a certificate for it. The result is one PEM file for --cert
that holds the key, the certificate and the cluster's certificate authority. The key never leaves
this machine.

Events attribute actions taken with the certificate to NAME. A --read-only certificate can view
everything but change nothing; use it for monitoring.

Exit code: 0 if the certificate was created, 1 otherwise.`,
		Example: `  holdfast cert create alice --out alice.pem
  holdfast cert create ci --lifetime 24h > ci.pem
  holdfast cert create nagios --read-only --out nagios.pem
  holdfast --node a.example.com --cert alice.pem status`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if file == "" && !o.json() && isTerminal(o.out) {
				return usagef("refusing to print the key to the terminal: write it to a file with --out FILE")
			}
			if file != "" && fileExists(file) {
				return fmt.Errorf("%s already exists: specify another file, or remove it", file)
			}
			key, err := identity.NewKey()
			if err != nil {
				return err
			}
			request, err := identity.NewRequest(key, args[0])
			if err != nil {
				return err
			}
			res, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (api.CertificateResult, error) {
				return c.AdminCertificate(ctx, api.CertificateRequest{Name: args[0], Lifetime: lifetime, Request: string(request), ReadOnly: readOnly})
			})
			if err != nil {
				return err
			}
			keyPEM, err := identity.MarshalKey(key)
			if err != nil {
				return err
			}
			bundle := res.Certificate + string(keyPEM) + res.CA
			made, err := parseAdmin([]byte(bundle))
			if err != nil {
				return fmt.Errorf("the certificate that the cluster issued is unusable: %w", err)
			}
			if readOnly && made.Self().Kind != identity.KindReader { // the key is discarded, so the certificate cannot be used
				return errors.New("the node's release does not support read-only certificates: upgrade the nodes first")
			}
			return o.outputCert(file, bundle, &res)
		},
	}
	durationVar(cmd.Flags(), &lifetime, "lifetime", defaultCertLifetime, time.Minute, 5*longest, "how long the certificate is valid")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "allow viewing everything but changing nothing")
	cmd.Flags().StringVar(&file, "out", "", "`file` to write the certificate to; only you can read it (default: standard output)")
	return cmd
}

// outputCert prints a certificate or writes it to a file.
func (o *options) outputCert(file, bundle string, res *api.CertificateResult) error {
	if file != "" {
		if err := writeSecret(file, bundle); err != nil {
			return err
		}
	}
	if o.json() {
		out := struct {
			Serial  string    `json:"serial"`
			Expires time.Time `json:"expires"`
			Bundle  string    `json:"bundle,omitempty"`
		}{Serial: res.Serial, Expires: res.Expires}
		if file == "" {
			out.Bundle = bundle
		}
		return o.printJSON(out)
	}
	if file == "" {
		if _, err := fmt.Fprint(o.out, bundle); err != nil {
			return fmt.Errorf("print: %w", err)
		}
	}
	fmt.Fprintf(o.errOut, "certificate %s, valid until %s; to revoke it: holdfast cert revoke %s\n", res.Serial, timeText(res.Expires), res.Serial)
	return nil
}

// writeSecret creates a file that only its owner can read. It does not overwrite an existing file.
func writeSecret(name, text string) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("write the certificate: %w", err)
	}
	_, err = f.WriteString(text)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return errors.Join(fmt.Errorf("write the certificate: %w", err), os.Remove(name))
	}
	return nil
}

// certificate is one entry in the output of `cert list`.
type certificate struct {
	cluster.Certificate
	// State is valid, expired or revoked.
	State string `json:"state"`
}

func newCertList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the certificates of administrators",
		Long: `List the administrators' certificates: the requester and the certificate used for the request, the
creation and expiry times, and whether each is revoked. Expired certificates drop off the list after
a while.

Certificates that predate the list are not shown, but remain valid until they expire and can be
revoked.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast cert list\n  holdfast cert list -o json | jq -r '.[] | select(.state == \"valid\") | .serial'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			state, err := ask(cmd, o, o.state)
			if err != nil {
				return err
			}
			all := []certificate{}
			for _, c := range state.Certificates {
				all = append(all, certificate{c, stateOf(state, &c)})
			}
			err = printList(o, all, "no certificates found: create one with `holdfast cert create`", []string{"SERIAL", "NAME", "ISSUED BY", "WITH", "ON", "MADE", "UNTIL", "MAY", "STATE"},
				func(c certificate) []any {
					may := "change"
					if c.ReadOnly {
						may = "look"
					}
					return []any{c.Serial, c.Name, printable(c.By), c.Issuer, c.SignedBy, timeText(c.Issued), timeText(c.Expires), may, c.State}
				})
			return err
		},
	}
}

func stateOf(s *cluster.State, c *cluster.Certificate) string {
	switch {
	case s.IsRevoked(0, c.Serial):
		return "revoked"
	case !c.Expires.After(time.Now()):
		return "expired"
	}
	return "valid"
}

func newCertRevoke(o *options) *cobra.Command {
	var why string
	cmd := &cobra.Command{
		Use:   "revoke SERIAL",
		Short: "Revoke a certificate and all certificates issued with it",
		Long: `Revoke an administrator's certificate on all nodes, along with all certificates and join tokens
issued with it, directly or indirectly. The command lists those certificates first.
` + "`holdfast cert list`" + ` shows the SERIAL.

Nodes that joined with such a token stay in the cluster; ` + "`holdfast events`" + ` shows the token's
creator. To revoke a node's certificate, remove the node: ` + "`holdfast node remove`" + `.

Exit code: 0 if the certificate is revoked, 3 if it is revoked but the cluster has no record of that
serial number, 1 otherwise.`,
		Example:           "  holdfast cert revoke 1f2e3d --why 'lost laptop'",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(certSerials),
		RunE: func(cmd *cobra.Command, args []string) error {
			serial := strings.ToLower(strings.ReplaceAll(args[0], ":", ""))
			if serial == "" || strings.Trim(serial, "0123456789abcdef") != "" {
				return usagef("%q is not a serial number, which consists of hexadecimal digits: see `holdfast cert list`", args[0])
			}
			return o.revoke(cmd, serial, cmp.Or(why, "serial number "+serial))
		},
	}
	cmd.Flags().StringVar(&why, "why", "", "reason, as `text` for the events")
	return cmd
}

func (o *options) revoke(cmd *cobra.Command, serial, why string) error {
	state, err := ask(cmd, o, o.state)
	if err != nil {
		return err
	}
	if issued := state.Descendants(serial); len(issued) > 0 {
		fmt.Fprintf(o.errOut, "issued with certificate %s, and revoked with it:\n", serial)
		for _, c := range issued {
			fmt.Fprintf(o.errOut, "  %s (%s), valid until %s\n", c.Serial, c.Name, timeText(c.Expires))
		}
	}
	res, err := o.do(cmd, cluster.Command{Revoke: &cluster.Revocation{Serial: serial, Why: why}})
	if err != nil {
		return err
	}
	err = o.print(res, func() error {
		o.sayf("certificate %s is revoked", serial)
		for _, with := range res.AlsoRevoked {
			o.sayf("also revoked: %s", with)
		}
		return nil
	})
	if err != nil || state.Certificate(serial) != nil {
		return err
	}
	return withCode(ExitAttention, fmt.Errorf("the cluster has no record of a certificate %s: compare the serial number with `holdfast cert list`", serial))
}
