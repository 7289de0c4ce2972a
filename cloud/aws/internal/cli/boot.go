package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/boot"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
)

const (
	// settingsFile holds the flags of `boot` for the service.
	settingsFile = "/etc/holdfast/aws-boot.json"
	unit         = "holdfast-aws"
)

func bootFlags(flags *pflag.FlagSet, settings *boot.Settings) {
	flags.SortFlags = false
	flags.StringVar(&settings.Volume, "volume", "", "`ID` of the EBS volume")
	flags.StringVar(&settings.VolumeTag, "volume-tag", "", "tag that only the EBS volume has, as `KEY=VALUE`")

	flags.StringVar(&settings.Mount, "mount", "/mnt/nfs",
		"`directory` at which the disk is mounted, and the path that clients mount")
	flags.StringVar(&settings.Adopt, "adopt", "",
		"at the first use, take over the disk's files if this `file` is among them")
	flags.BoolVar(&settings.Format, "format", false,
		"at the first use, accept a blank or empty disk, and create a file system if it has none")
	flags.StringArrayVar(&settings.Clients, "client", nil,
		"at the first use, export to `CLIENT:OPTIONS`, such as 10.0.0.0/16:rw; can be repeated")

	flags.StringVar(&settings.Route, "route", "",
		"`IP` address outside the VPC's range, routed to this instance in all of the VPC's route tables")
	flags.StringVar(&settings.Address, "address", "", "secondary private `IP` address in this instance's subnet")
	flags.StringVar(&settings.DNSName, "dns-name", "",
		"`name` of a Route 53 record for --route, --address or else this instance's own address")
	flags.StringVar(&settings.DNSZone, "dns-zone", "", "`ID` of the record's hosted zone")
	flags.IntVar(&settings.DNSTTL, "dns-ttl", 60, "the record's time to live, in `seconds`")

	flags.DurationVar(&settings.OtherZone, "other-zone", 0,
		"copy a volume that is in another zone; if that zone has failed, use the newest snapshot up to this `age`, "+
			"such as 2h, and LOSE later writes")
	flags.DurationVar(&settings.Wait, "wait", 5*time.Minute,
		"how long a step may make no progress, and how long AWS must report faults before the volume's zone "+
			"counts as failed")
	flags.DurationVar(&settings.UnhealthyAfter, "unhealthy-after", time.Minute,
		"how long the node may fail before Auto Scaling is asked to replace the instance")
}

func newBoot() *cobra.Command {
	var settings boot.Settings
	cmd := &cobra.Command{
		Use: "boot (--volume ID | --volume-tag KEY=VALUE) (--route IP | --address IP | --dns-name NAME " +
			"--dns-zone ID)",
		Short: "Serve an EBS volume from this instance, replacing a failed one",
		Long: `Make this instance the NFS server for an EBS volume. Run it as root in the boot script of an Auto
Scaling group with one instance. It attaches the volume, verifies and mounts it, starts Holdfast with
the state on the disk, publishes the address, and returns when clients are served.

If another instance has the volume and AWS considers it failed, that instance is stopped first. A
healthy instance is never stopped; the command waits for it.

A disk that Holdfast has not used before is refused without --adopt or --format. Both have no effect
after the first use, so they can stay in the script.

Existing mounts survive a replacement with --route or --address. With only --dns-name, clients must
mount again, because they resolve a name only once.

The command also enables holdfast-aws.service, which retries after a failure, repeats these steps after
a reboot, and reports the node's health to Auto Scaling and as the CloudWatch metric Holdfast/Healthy.
` + "`holdfast-aws policy boot`" + ` prints the permissions that all this needs.

Exit code: 0 if clients are served, 2 if the command line is invalid, 1 otherwise.`,
		Example: `  holdfast-aws boot --volume-tag Name=nfs --format --client '10.0.0.0/16:rw' --route 172.16.0.1
  holdfast-aws boot --volume vol-073769c7 --adopt .NFSMASTER --client '*:rw' --route 172.16.0.1 \
    --dns-name nfs.example.com --dns-zone Z0123456789ABC --other-zone 2h`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := settings.Validate(); err != nil {
				return err
			}
			return failed(runBoot(cmd, &settings))
		},
	}

	bootFlags(cmd.Flags(), &settings)
	return cmd
}

// runBoot saves the settings, starts the server, and leaves it in the care of the service.
func runBoot(cmd *cobra.Command, settings *boot.Settings) error {
	ctx := cmd.Context()
	server, err := newServer(cmd, settings)
	if err != nil {
		return err
	}
	text, err := json.MarshalIndent(settings, "", "  ")
	if err != nil {
		return err
	}

	// The service must not work on the disk at the same time.
	stopErr := systemctl(ctx, "stop")
	writeErr := vfs.WriteFile(vfs.OS(), settingsFile, append(text, '\n'))
	enableErr := systemctl(ctx, "enable")
	if err := errors.Join(stopErr, writeErr, enableErr); err != nil {
		return err
	}

	// The service takes over even after a failure, unless the command was interrupted.
	err = server.Start(ctx)
	if ctx.Err() != nil {
		return err
	}
	if err != nil {
		serviceErr := systemctl(ctx, "start")
		return errors.Join(err, serviceErr, errors.New(unit+".service keeps trying"))
	}

	host := cmp.Or(settings.DNSName, settings.Route, settings.Address)
	fmt.Fprintf(cmd.OutOrStdout(), "clients can mount %s:%s\n", host, settings.Mount)
	return systemctl(ctx, "start")
}

// systemctl applies a verb, such as "start", to holdfast-aws.service.
func systemctl(ctx context.Context, verb string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", verb, unit).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s %s: %w: %s", verb, unit, err, out)
	}
	return nil
}

func newServer(cmd *cobra.Command, settings *boot.Settings) (*boot.Server, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("only root can mount the disk: run this as root")
	}

	local, err := config.LoadLocal("" /* the default file */)
	if err != nil {
		return nil, err
	}
	cloud, err := amazon.Connect(cmd.Context())
	if err != nil {
		return nil, err
	}

	return &boot.Server{
		Settings: *settings,
		Client:   cloud,
		Data:     local.Data,
		Say:      func(text string) { fmt.Fprintln(cmd.ErrOrStderr(), text) },
	}, nil
}

// savedSettings returns the settings that `boot` has saved.
func savedSettings() (*boot.Settings, error) {
	text, err := os.ReadFile(settingsFile)
	if err != nil {
		return nil, err
	}

	settings := new(boot.Settings)
	invalid := func(err error) error { return fmt.Errorf("%s: %w; run `holdfast-aws boot` again", settingsFile, err) }
	if err := json.Unmarshal(text, settings); err != nil {
		return nil, invalid(err)
	}
	if err := settings.Validate(); err != nil {
		return nil, invalid(err)
	}
	return settings, nil
}

func newWatch() *cobra.Command {
	return &cobra.Command{
		Use:   "watch",
		Short: "Keep serving as set up by boot, and report health (run by systemd)",
		Long: `Repeat the last ` + "`holdfast-aws boot`" + ` until it succeeds, and then report the node's health.
holdfast-aws.service runs this command. Stop that service before you stop the node for maintenance, or
Auto Scaling replaces the instance.

Exit code: 0 after a signal, or if the EBS volume has been replaced by a copy; 1 on failure.`,
		Example: "  holdfast-aws watch",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			settings, err := savedSettings()
			if err != nil {
				return failed(err)
			}
			server, err := newServer(cmd, settings)
			if err != nil {
				return failed(err)
			}
			return failed(server.Run(cmd.Context()))
		},
	}
}
