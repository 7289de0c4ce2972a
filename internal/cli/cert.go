package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/network/identity"
)

const (
	defaultCertLifetime = 30 * 24 * time.Hour
	maxCertLifetime     = 5 * maxDuration
)

func newCert(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Manage certificates for administrators on other machines, and for NFS clients",
		Long: `On a node, root may run every command. On other machines you need a certificate, which works with
any data node: ` + "`holdfast --node a.example.com --cert admin.pem status`" + `. Nodes have their own
certificates and renew them automatically.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast cert add alice --out alice.pem\n  holdfast cert list\n  holdfast cert revoke 1f2e3d",
	}
	cmd.AddCommand(newCertAdd(o), newCertList(o), newCertRevoke(o), newCertRotate(o))
	return cmd
}

func newCertAdd(o *options) *cobra.Command {
	var lifetime time.Duration
	var file string
	var readOnly, mirror, nfs bool

	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Create a certificate for an administrator, a monitoring system or an NFS client",
		Long: `Create a key and have the cluster sign a certificate for it. The result is one PEM file for --cert
that holds the key, the certificate and the cluster's certificate authority. The key never leaves
this machine.

Events attribute actions taken with the certificate to NAME. A --read-only certificate can view
everything but change nothing; use it for monitoring. A --mirror certificate is for another cluster,
and can only send changes to the mirrors that accept NAME. An --nfs certificate is for a client
that mounts with xprtsec=mtls, and has no other rights. Both are valid for five years by default.

Exit code: 0 if the certificate was created, 1 otherwise.`,
		Example: `  holdfast cert add alice --out alice.pem
  holdfast cert add ci --lifetime 24h > ci.pem
  holdfast cert add nagios --read-only --out nagios.pem
  holdfast cert add web1 --nfs --out web1.pem
  holdfast --node a.example.com --cert alice.pem status`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if file == "" && !o.json() && isTerminal(o.out) {
				return usagef("refusing to print the key to the terminal: write it to a file with --out FILE")
			}
			if file != "" && fileExists(file) {
				return fmt.Errorf("%s already exists: specify another file, or remove it", file)
			}
			longLived := mirror || nfs
			if longLived && !cmd.Flags().Changed("lifetime") {
				lifetime = maxCertLifetime
			}

			key, err := identity.NewKey()
			if err != nil {
				return err
			}
			request, err := identity.NewRequest(key, args[0])
			if err != nil {
				return err
			}

			res, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.CertificateResult, error) {
				return c.CreateCertificate(ctx, api.CertificateRequest{
					Name:     args[0],
					Lifetime: lifetime,
					Request:  string(request),
					ReadOnly: readOnly,
					Mirror:   mirror,
					NFS:      nfs,
				})
			})
			if err != nil {
				return err
			}

			keyPEM, err := identity.MarshalKey(key)
			if err != nil {
				return err
			}
			return o.outputCert(file, res.Certificate+string(keyPEM)+res.CA, &res)
		},
	}

	durationVar(cmd.Flags(), &lifetime, "lifetime", defaultCertLifetime, time.Minute, maxCertLifetime,
		"how long the certificate is valid")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "allow viewing everything except secrets, but changing nothing")
	cmd.Flags().BoolVar(&mirror, "mirror", false, "allow only sending changes to mirrors")
	cmd.Flags().BoolVar(&nfs, "nfs", false, "allow only mounting exports that demand xprtsec=mtls")
	cmd.Flags().StringVar(&file, "out", "",
		"`file` to write the certificate to; only you can read it (default: standard output)")
	return cmd
}

// outputCert prints bundle, which has the certificate, its key and the authority in PEM form. If a
// file is named, it writes the bundle there instead.
func (o *options) outputCert(file, bundle string, res *api.CertificateResult) error {
	if file != "" {
		write := func(w io.Writer) error {
			_, err := io.WriteString(w, bundle)
			return err
		}
		if err := o.writeNew(file, write); err != nil {
			return err
		}
	}

	if o.json() {
		out := certOutput{Serial: res.Serial, Expires: res.Expires}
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
	fmt.Fprintf(o.errOut, "certificate %s, valid until %s; to revoke it: holdfast cert revoke %s\n",
		res.Serial, timeText(res.Expires), res.Serial)
	return nil
}

func newCertList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the certificates of administrators and NFS clients",
		Long: `List the certificates that the cluster has issued: the requester and the certificate used for
the request, the creation and expiry times, and whether each is revoked. Expired certificates drop
off the list after a while.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: `  holdfast cert list
  holdfast cert list -o json | jq -r '.[] | select(.state == "valid") | .serial'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := query(cmd, o, (*client.Client).Certificates)
			if err != nil {
				return err
			}

			columns := []string{
				"SERIAL", "NAME", "ISSUED BY", "USING", "SIGNED ON", "ISSUED", "EXPIRES", "ACCESS", "STATE",
			}
			return printList(o, all, "no certificates found: create one with `holdfast cert add`", columns, certRow)
		},
	}
}

func certRow(cert api.Certificate) []any {
	access := "full"
	switch {
	case cert.ReadOnly:
		access = "read-only"
	case cert.Mirror:
		access = "mirror"
	case cert.NFS:
		access = "nfs"
	}

	return []any{
		cert.Serial, cert.Name, printable(cert.By), cert.Issuer, cert.SignedBy, timeText(cert.Issued),
		timeText(cert.Expires), access, cert.State,
	}
}

func newCertRevoke(o *options) *cobra.Command {
	var why string
	cmd := &cobra.Command{
		Use:   "revoke SERIAL",
		Short: "Revoke a certificate and all certificates issued with it",
		Long: `Revoke the certificate of an administrator or an NFS client on all nodes, along with all
certificates and join tokens issued with it, directly or indirectly. The command lists those
certificates first.
` + "`holdfast cert list`" + ` shows the SERIAL.

Nodes that joined with such a token stay in the cluster; ` + "`holdfast events`" + ` shows the token's
creator. To revoke a node's certificate, remove the node: ` + "`holdfast node remove`" + `.

Exit code: 0 if the certificate is revoked, 3 if it is revoked but the cluster has no record of that
serial number, 1 otherwise.`,
		Example:           "  holdfast cert revoke 1f2e3d --why 'lost laptop'",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeSerials,
		RunE: func(cmd *cobra.Command, args []string) error {
			revoke := func(dryRun bool) (api.Revocation, error) {
				return ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Revocation, error) {
					return c.Revoke(ctx, args[0], api.RevokeOptions{Why: why, DryRun: dryRun})
				})
			}

			// The revocation may close this connection before the response arrives, so a dry run
			// lists the certificates first.
			res, err := revoke(true /* dryRun */)
			if err != nil {
				return err
			}
			if len(res.Also) > 0 {
				fmt.Fprintf(o.errOut, "issued with certificate %s, and revoked with it:\n  %s\n",
					res.Serial, strings.Join(res.Also, "\n  "))
			}

			res, err = revoke(false /* dryRun */)
			if err != nil {
				return err
			}
			err = o.print(res, func() error {
				o.sayf("certificate %s is revoked", res.Serial)
				for _, with := range res.Also {
					o.sayf("also revoked: %s", with)
				}
				return nil
			})
			if err != nil {
				return err
			}
			if res.Known {
				return nil
			}

			return withCode(ExitAttention, fmt.Errorf(
				"the cluster has no record of a certificate %s: compare the serial number with `holdfast cert list`",
				res.Serial))
		},
	}

	cmd.Flags().StringVar(&why, "why", "", "reason, as `text` for the events")
	return cmd
}

// writeNew has write fill a new file, which it removes after a failure. The name "-" means standard
// output, and the command's later messages then go to standard error, to keep them out of the data.
func (o *options) writeNew(name string, write func(io.Writer) error) error {
	if name == "-" {
		out := o.out
		o.out = o.errOut
		return write(out)
	}

	// An existing file might be readable by others, or be a link that another user has set.
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("%w: name a new file in a directory that you can write to, or - for standard output", err)
	}

	writeErr := write(f)
	syncErr := f.Sync()
	closeErr := f.Close()
	if err := errors.Join(writeErr, syncErr, closeErr); err != nil {
		removeErr := os.Remove(name)
		return errors.Join(err, removeErr)
	}
	return nil
}

// certOutput is the JSON output for a new certificate. Bundle is omitted if it went to a file.
type certOutput struct {
	Serial  string    `json:"serial"`
	Expires time.Time `json:"expires"`
	Bundle  string    `json:"bundle,omitempty"`
}
