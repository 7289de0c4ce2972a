package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// lvm is an LVM volume group that is reserved for one machine by its system ID. The resource agent
// makes LVM scan the disks a dozen times while clients wait for a move, so the common case is first
// tried without the agent. If that does not succeed immediately, the agent is used instead.
type lvm struct {
	*agent
	name string
}

func newLVM(s programTracker, name, instance string) lvm {
	return lvm{newAgent(s, "heartbeat", "LVM-activate", instance, []string{"vgname=" + name, "vg_access_mode=system_id", "activation_mode=exclusive"}), name}
}

// inVolumeGroup reports whether a device-mapper device belongs to a volume group. The device's name
// is the group name and the volume name joined by a dash, with their own dashes doubled.
func inVolumeGroup(device, group string) bool {
	volume, ok := strings.CutPrefix(device, strings.ReplaceAll(group, "-", "--")+"-")
	return ok && !strings.HasPrefix(volume, "-")
}

func (l lvm) check(ctx context.Context) (condition, error) {
	const all = "/sys/block"
	devices, err := os.ReadDir(all)
	if err != nil {
		return l.agent.check(ctx)
	}
	for _, d := range devices {
		if !strings.HasPrefix(d.Name(), "dm-") {
			continue
		}
		name, nameErr := os.ReadFile(filepath.Join(all, d.Name(), "dm/name"))
		uuid, err := os.ReadFile(filepath.Join(all, d.Name(), "dm/uuid"))
		if nameErr != nil || err != nil {
			return l.agent.check(ctx)
		}
		if strings.HasPrefix(string(uuid), "LVM-") && inVolumeGroup(string(name), l.name) {
			return up, nil
		}
	}
	return down, errors.New("the volume group is not active")
}

func (l lvm) start(ctx context.Context) error {
	if l.claim(ctx) && l.programTracker.try(ctx, "lvchange", "-ay", l.name) {
		return nil
	}
	return l.agent.start(ctx)
}

// claim assigns this machine's system ID to the volume group and reports whether it succeeded. It
// handles only a volume group as the agent leaves it: complete, with a system ID, and not activated
// at boot.
func (l lvm) claim(ctx context.Context) bool {
	said, ownErr := output(ctx, agentEnv, "lvm", "systemid")
	_, own, _ := strings.Cut(strings.TrimSpace(string(said)), ": ")
	said, err := output(ctx, agentEnv, "vgs", "--foreign", "--noheadings", "--separator=:", "-o", "vg_attr,autoactivation,systemid", l.name)
	last, usual := strings.CutPrefix(strings.TrimSpace(string(said)), "wz--n-::")
	if ownErr != nil || err != nil || !usual || own == "" || last == "" {
		return false
	}
	return last == own || l.programTracker.try(ctx, "vgchange", "-y", "--config", fmt.Sprintf("local/extra_system_ids=[%q]", last), "--systemid", own, l.name)
}

func (l lvm) stop(ctx context.Context) error {
	if l.programTracker.try(ctx, "lvchange", "-an", l.name) {
		return nil
	}
	return l.agent.stop(ctx)
}
