package cli

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newAlert(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alert",
		Short: "Send alerts by mail, webhook or command",
		Long: `A channel gets one message when alerts begin, and one when they end. Nothing is sent during
maintenance. ` + "`holdfast alert list`" + ` shows the current alerts and the channels.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast alert add chat --webhook https://chat.example.com/hooks/TOKEN\n  holdfast alert test",
	}
	cmd.AddCommand(newAlertAdd(o), newAlertList(o), newAlertRemove(o), newAlertTest(o))
	return cmd
}

func channelNames(c *api.Config) []string {
	return namesOf(c.Spec.Notify, func(ch config.Channel) string { return ch.Name })
}

// editChannels fetches the configuration, lets edit change the channels in it, and applies the
// result. After a concurrent change, it calls edit again with the new configuration.
func (o *options) editChannels(cmd *cobra.Command, edit func(cfg *api.Config) error) (api.Change, error) {
	return o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return api.RetryStale(func() (api.Change, error) {
			cfg, err := o.config(ctx, c)
			if err != nil {
				return api.Change{}, err
			}
			if err := edit(cfg); err != nil {
				return api.Change{}, err
			}

			// Removing a channel counts as harmful, but the user has asked for exactly that.
			return c.Apply(ctx, api.ApplyRequest{Base: cfg.Revision, Spec: cfg.Spec, Confirm: true})
		})
	})
}

func newAlertAdd(o *options) *cobra.Command {
	var settings settingFlags[config.Channel]
	var url string

	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a channel for alerts",
		Long: `Add a channel that sends mail (--to), calls a webhook (--webhook) or runs a program (--command).

A webhook's URL is a secret, so the cluster stores it encrypted and never shows it. To keep it out of
your shell's history, write --webhook -, and the command asks for it. Repeat the command to replace it.

Any data node may have to send. Store a mail password with ` + "`holdfast config secret set`" + `, and
name it as secret:NAME. A program, or a file with the secret, must be in /etc/holdfast/notify on each
data node, and readable by the user holdfast. Then run ` + "`holdfast alert test`" + `.

Exit code: 0 if the channel was added, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast alert add ops --to ops@example.com --from nfs@example.com --server smtp.example.com:587 \
    --user nfs --password-file secret:smtp
  holdfast alert add chat --webhook https://chat.example.com/hooks/TOKEN
  holdfast alert add pager --command /etc/holdfast/notify/page --severity down`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			channel := settings.value()
			channel.Name = args[0]

			if strings.Contains(channel.Webhook.URLFile, "://") {
				return usagef("--webhook-file takes a file: pass the URL with --webhook")
			}
			hasURL := cmd.Flags().Changed("webhook")
			if hasURL {
				channel.Webhook.URLFile = "secret:" + urlSecretOf(channel.Name)
			}

			// Only a whole Spec can be validated, so the channel gets one of its own.
			alone := config.Spec{Notify: []config.Channel{channel}}
			if err := alone.Validate(); err != nil {
				return usagef("%w\nsee `holdfast alert add --help`", err)
			}

			if hasURL {
				if err := o.storeURL(cmd, &channel, url); err != nil {
					return err
				}
			}
			res, err := o.editChannels(cmd, func(cfg *api.Config) error { return addChannel(cfg, &channel) })
			if err != nil {
				// After a timeout, the channel may yet be added.
				refused := api.ErrorFrom(err).Status < http.StatusInternalServerError
				if hasURL && refused {
					o.dropURL(cmd, channel.Name)
				}
				return err
			}

			return o.print(res, func() error {
				o.sayf("channel %s was added: check it with `holdfast alert test %[1]s`", channel.Name)
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&url, "webhook", "", "the `URL` to post JSON to, or - to read it from standard input")
	settings.register(o, cmd)
	cmd.MarkFlagsMutuallyExclusive("webhook", "webhook-file")
	return cmd
}

// addChannel adds a channel to a configuration, unless that has it already.
func addChannel(cfg *api.Config, channel *config.Channel) error {
	switch i := slices.Index(channelNames(cfg), channel.Name); {
	case i < 0:
		cfg.Spec.Notify = append(cfg.Spec.Notify, *channel)
	case !cfg.Spec.Notify[i].Equal(channel):
		return fmt.Errorf("channel %s exists with other settings: remove it first, or choose another name",
			channel.Name)
	}
	return nil
}

// urlSecretOf returns the name of the secret in which --webhook stores a channel's URL.
func urlSecretOf(channel string) string {
	const prefix = "url-of-"
	const maxNameBytes = 63
	if len(prefix+channel) <= maxNameBytes {
		return prefix + channel
	}
	return fmt.Sprintf("%s%.12x", prefix, sha256.Sum256([]byte(channel)))
}

// storeURL stores the URL of a channel that is about to be added. The URL "-" is read from standard
// input.
func (o *options) storeURL(cmd *cobra.Command, channel *config.Channel, url string) error {
	cfg, err := ask(cmd, o, o.config)
	if err != nil {
		return err
	}

	// A refused command must not have redirected a channel that exists.
	name := urlSecretOf(channel.Name)
	for _, other := range cfg.Spec.Notify {
		if other.Name != channel.Name && other.Webhook == channel.Webhook {
			return fmt.Errorf("channel %s uses the secret %s: choose another name for this channel", other.Name, name)
		}
	}
	if err := addChannel(cfg, channel); err != nil {
		return err
	}

	if url == "-" {
		if url, err = readSecretValue(cmd.Context(), o, config.WebhookURL); err != nil {
			return fmt.Errorf("read the URL: %w", err)
		}
	}
	_, err = o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return c.SetSecret(ctx, name, api.SecretRequest{Kind: string(config.WebhookURL), Value: url, Replace: true})
	})
	return err
}

// dropURL removes the secret that storeURL has made for a channel. The cluster refuses that while a
// channel uses it, and one that is left over does no harm.
func (o *options) dropURL(cmd *cobra.Command, channel string) {
	_, _ = ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return c.RemoveSecret(ctx, urlSecretOf(channel))
	})
}

func newAlertList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the current alerts, and the channels that they are sent to",
		Long: `List the current alerts, and the channels. With -o json, the list has only the channels; the alerts
are in the output of ` + "`holdfast status -o json`" + `.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast alert list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := ask(cmd, o, o.knownConfig)
			if err != nil {
				return err
			}

			if !o.json() {
				if err := o.printCurrentAlerts(cmd); err != nil {
					return err
				}
			}

			channels := append([]config.Channel{}, cfg.Spec.Notify...) // JSON must have [], not null
			columns := []string{"CHANNEL", "SEVERITY", "DESTINATION"}
			row := func(ch config.Channel) []any { return []any{ch.Name, ch.LeastSeverity(), ch.Destination()} }
			return printList(o, channels, "there are no channels: add one with `holdfast alert add`", columns, row)
		},
	}
}

// printCurrentAlerts prints the alerts as the status does, and an empty line.
func (o *options) printCurrentAlerts(cmd *cobra.Command) error {
	status, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}

	if len(status.Alerts) == 0 {
		o.sayf("there are no alerts")
	} else {
		printStatusVerdict(o, &status)
	}
	o.sayf("")
	return nil
}

func newAlertRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a channel",
		Long: `Stop sending alerts to a channel. A URL that was given with --webhook is forgotten.

Exit code: 0 if the channel was removed, 1 otherwise.`,
		Example:           "  holdfast alert remove chat",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(channelNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			var hadURL bool
			res, err := o.editChannels(cmd, func(cfg *api.Config) error {
				i := slices.Index(channelNames(cfg), args[0])
				if i < 0 {
					return api.NotFound("channel", args[0], channelNames(cfg))
				}
				hadURL = cfg.Spec.Notify[i].Webhook.URLFile == "secret:"+urlSecretOf(args[0])
				cfg.Spec.Notify = slices.Delete(cfg.Spec.Notify, i, i+1)
				return nil
			})
			if err != nil {
				return err
			}
			if hadURL {
				o.dropURL(cmd, args[0])
			}

			return o.print(res, func() error {
				o.sayf("channel %s was removed", args[0])
				return nil
			})
		},
	}
}

func newAlertTest(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "test [NAME]",
		Short: "Send a test message from every data node",
		Long: `Send a test message to one channel, or to all. Every data node sends its own, because any of them may
be the only one left. This also works during maintenance.

Exit code: 0 if every message was accepted, 1 otherwise.`,
		Example:           "  holdfast alert test\n  holdfast alert test ops",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(channelNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			send := func(ctx context.Context, c *client.Client) ([]api.Delivery, error) {
				ctx, cancel := context.WithTimeout(ctx, api.DeliveryTimeout+askTimeout)
				defer cancel()
				return c.TestAlerts(ctx, api.AlertTestRequest{Channel: optionalArg(args, 0)})
			}
			deliveries, err := askSaying(cmd, o, "the nodes are sending", send)
			if err != nil {
				return err
			}

			err = o.print(deliveries, func() error {
				for _, delivery := range deliveries { // a table would cut the reasons short
					result := "sent"
					if delivery.Error != "" {
						result = "FAILED: " + strings.TrimSuffix(delivery.Error+": "+delivery.Output, ": ")
					}
					o.sayf("channel %s from node %s: %s", delivery.Channel, delivery.Node, api.Printable(result))
				}
				return nil
			})

			failed := 0
			for _, delivery := range deliveries {
				if delivery.Error != "" {
					failed++
				}
			}
			if failed > 0 {
				return fmt.Errorf("%d of %s failed", failed, count(len(deliveries), "delivery", "deliveries"))
			}
			return err
		},
	}
}
