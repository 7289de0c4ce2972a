package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
)

// machine runs the commands that work on this machine's node, files or devices. Those commands are
// built only for Linux, so that the rest of the program also builds for administrators' other
// systems.
type machine struct {
	o *options // set by newRoot
	// systemctl is nil if systemd is not running.
	systemctl Systemctl
}

// addCommands adds the machine's commands to the tree.
func (m *machine) addCommands(root *cobra.Command) {
	under := func(name string) *cobra.Command {
		parent, _, _ := root.Find([]string{name}) // newRoot has added it
		return parent
	}

	addToGroup(root, "begin", m.localOnly(newInit(m), newJoin(m), newServe(m), newDemo(m))...)
	addToGroup(root, "configure", m.localOnly(newSwitch(m))...)
	under("switch").AddCommand(newSwitchStatus(m.o), newSwitchRetire(m.o))
	under("doctor").AddCommand(newReport(m))
	under("volume").AddCommand(m.localOnly(newAdopt(m), newVolumeRelease(m))...)
	under("node").AddCommand(m.localOnly(newForm(m), newRunGroups(m), newAwaitUnmount(m))...)
	under("node").AddCommand(newNodeDisk(m))
	under("group").AddCommand(m.localOnly(newGroupFencePeer(m))...)
}

// localOnly makes commands refuse the flags for a remote node, and returns them. A command with the
// annotation decidesRemote is exempt.
func (m *machine) localOnly(commands ...*cobra.Command) []*cobra.Command {
	for _, c := range commands {
		run := c.RunE
		c.RunE = func(cmd *cobra.Command, args []string) error {
			if err := m.refuseRemote(cmd); err != nil && cmd.Annotations[decidesRemote] == "" {
				return err
			}
			return run(cmd, args)
		}
	}
	return commands
}

// decidesRemote is the annotation of a command that calls refuseRemote itself where it must.
const decidesRemote = "decides-remote"

func (m *machine) refuseRemote(cmd *cobra.Command) error {
	if m.o.remoteNode != "" || m.o.certFile != "" {
		return usagef("`%s` works on the machine that it runs on: run it there, without --node and --cert",
			cmd.CommandPath())
	}
	return nil
}

// internalClient returns a client for the internal API of the local node. It is for commands that
// work on this machine's files or devices.
func (m *machine) internalClient() *peerapi.Client {
	return peerapi.NewClient(m.o.dataDir())
}

// state fetches the cluster's internal state from the local node.
func (m *machine) state(ctx context.Context) (*cluster.State, error) {
	c := m.internalClient()
	defer c.Close()
	return promptly(ctx, c.State)
}

// serviceUser is the user that the systemd unit runs a node as.
const serviceUser = "holdfast"

// examine checks this machine while no node is running on it.
func (m *machine) examine(ctx context.Context) ([]api.Finding, error) {
	// Root can access anything, so the checks go by the account that will run the node.
	var account *user.User
	if os.Geteuid() == 0 {
		account, _ = user.Lookup(serviceUser) // the user exists if the package is installed
	}

	local := withOverrides(m.o.local(), m.o.dataDir())
	findings := doctor.Run(ctx, doctor.Config{
		User:    account,
		Data:    m.o.dataDir(),
		Disks:   local.Disks,
		Fast:    local.FastDirs(),
		Reserve: uint64(config.NewVolume("").Reserve), // the default
		Listen:  local.Listen,
		NFS:     []string{fmt.Sprintf(":%d", config.DefaultNFSPort)},
		Portmap: true,
		Cache:   uint64(local.Cache),
	})

	return append(findings, explainAbsentNode(m.o.dataDir())), nil
}

// explainAbsentNode returns the finding that says why no node has answered for a data directory.
func explainAbsentNode(data string) api.Finding {
	finding := api.Finding{ID: serviceCheck, Name: "Service", Status: api.FindingWarning}

	id, err := identity.Load(identity.Dir(data))
	switch {
	case errors.Is(err, identity.ErrNone):
		// A lost disk cannot be told from a new machine, which must be able to pass the checks.
		finding.Status = api.FindingSkipped
		finding.Found = data + " holds no node's data, which is normal before `holdfast init` or `holdfast join`."
		finding.Advice = "If this machine was a node already, check that its data disk is mounted."
	case err != nil:
		finding.Found = fmt.Sprintf("The node's identity cannot be read: %v.", err)
		finding.Advice = "Run this as root. If that does not help, read `journalctl -u holdfast`."
	default:
		finding.Found = "This machine is node " + id.Name + ", but the node is not running, or does not respond."
		finding.Advice = "Read `journalctl -u holdfast`, and run `systemctl start holdfast`."
	}
	return finding
}
