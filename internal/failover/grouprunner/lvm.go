package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// lvm is a volume group of LVM, which its system ID reserves for one machine. Its agent has LVM
// scan the disks a dozen times while clients wait for a move, so the usual case is tried without
// it. Whatever does not succeed at once is left to the agent.
type lvm struct {
	*agent
	name string
}

func newLVM(s starts, name, instance string) lvm {
	return lvm{newAgent(s, "heartbeat", "LVM-activate", instance, []string{"vgname=" + name, "vg_access_mode=system_id", "activation_mode=exclusive"}), name}
}

// inVolumeGroup reports whether a device of the device mapper belongs to a volume group. Its name
// is those of the group and the volume with a dash between them; their own dashes are doubled.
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
	return down, errors.New("it is not active")
}

func (l lvm) start(ctx context.Context) error {
	if l.claim(ctx) && l.starts.try(ctx, "lvchange", "-ay", l.name) {
		return nil
	}
	return l.agent.start(ctx)
}

// claim gives the volume group this machine's system ID, if it is as the agent leaves it: whole,
// with a system ID, and not activated at boot.
func (l lvm) claim(ctx context.Context) bool {
	said, ownErr := output(ctx, agentPath, "lvm", "systemid")
	_, own, _ := strings.Cut(strings.TrimSpace(string(said)), ": ")
	said, err := output(ctx, agentPath, "vgs", "--foreign", "--noheadings", "--separator=:", "-o", "vg_attr,autoactivation,systemid", l.name)
	last, usual := strings.CutPrefix(strings.TrimSpace(string(said)), "wz--n-::")
	if ownErr != nil || err != nil || !usual || own == "" || last == "" {
		return false
	}
	return last == own || l.starts.try(ctx, "vgchange", "-y", "--config", fmt.Sprintf("local/extra_system_ids=[%q]", last), "--systemid", own, l.name)
}

func (l lvm) stop(ctx context.Context) error {
	if l.starts.try(ctx, "lvchange", "-an", l.name) {
		return nil
	}
	return l.agent.stop(ctx)
}
