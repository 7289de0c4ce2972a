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

func newLVM(tracker programTracker, name, instance string) lvm {
	with := []string{"vgname=" + name, "vg_access_mode=system_id", "activation_mode=exclusive"}
	return lvm{agent: newAgent(tracker, "heartbeat", "LVM-activate", instance, with), name: name}
}

// inVolumeGroup reports whether a device-mapper device belongs to a volume group. The device's name
// is the group name and the volume name joined by a dash, with their own dashes doubled.
func inVolumeGroup(device, group string) bool {
	volume, ok := strings.CutPrefix(device, strings.ReplaceAll(group, "-", "--")+"-")
	return ok && !strings.HasPrefix(volume, "-")
}

// check looks for an active volume of the group in sysfs. It asks the slow agent only if sysfs
// cannot be read.
func (l lvm) check(ctx context.Context) (condition, error) {
	const blockDevices = "/sys/block"
	devices, err := os.ReadDir(blockDevices)
	if err != nil {
		return l.agent.check(ctx)
	}

	for _, device := range devices {
		if !strings.HasPrefix(device.Name(), "dm-") {
			continue
		}

		name, nameErr := os.ReadFile(filepath.Join(blockDevices, device.Name(), "dm/name"))
		uuid, uuidErr := os.ReadFile(filepath.Join(blockDevices, device.Name(), "dm/uuid"))
		if nameErr != nil || uuidErr != nil {
			return l.agent.check(ctx)
		}
		if strings.HasPrefix(string(uuid), "LVM-") && inVolumeGroup(string(name), l.name) {
			return up, nil
		}
	}
	return down, errors.New("the volume group is not active")
}

// start activates the volume group, and falls back on the slow agent if that fails.
func (l lvm) start(ctx context.Context) error {
	if claimed := l.claim(ctx); claimed {
		if activated := l.programTracker.try(ctx, "lvchange", "-ay", l.name); activated {
			return nil
		}
	}
	return l.agent.start(ctx)
}

// claim assigns this machine's system ID to the volume group and reports whether it succeeded. It
// handles only a volume group as the agent leaves it: complete, with a system ID, and not activated
// at boot.
func (l lvm) claim(ctx context.Context) bool {
	machineInfo, machineErr := output(ctx, agentEnv, "lvm", "systemid")
	groupInfo, groupErr := output(ctx, agentEnv, "vgs", "--foreign", "--noheadings", "--separator=:", "-o",
		"vg_attr,autoactivation,systemid", l.name)
	if machineErr != nil || groupErr != nil {
		return false
	}

	// The attributes of a writable and complete volume group, and an empty autoactivation field.
	const usualPrefix = "wz--n-::"
	_, ownID, _ := strings.Cut(strings.TrimSpace(string(machineInfo)), ": ")
	groupID, usual := strings.CutPrefix(strings.TrimSpace(string(groupInfo)), usualPrefix)
	if !usual || ownID == "" || groupID == "" {
		return false
	}
	if groupID == ownID {
		return true
	}

	// LVM changes another machine's volume group only if told to accept that machine's ID.
	allowForeign := fmt.Sprintf("local/extra_system_ids=[%q]", groupID)
	return l.programTracker.try(ctx, "vgchange", "-y", "--config", allowForeign, "--systemid", ownID, l.name)
}

// stop deactivates the volume group, and falls back on the slow agent if that fails.
func (l lvm) stop(ctx context.Context) error {
	if l.programTracker.try(ctx, "lvchange", "-an", l.name) {
		return nil
	}
	return l.agent.stop(ctx)
}
