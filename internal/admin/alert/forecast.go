package alert

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// diskFilling reports disks and fast parts that will be full within weeks.
var diskFilling = eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
	reported := map[string]bool{} // several disks can share a fast part
	check := func(what string, forecast *api.Forecast) {
		if forecast == nil || !forecast.Soon || reported[what] {
			return
		}

		reported[what] = true
		found(finding{
			Text:   what + " of node " + node.Name + " will be full " + whenFull(forecast),
			Remedy: freeSpace("Free space on it, or enlarge it", node.Name),
			Detail: growthText(forecast) + "; see `holdfast top --machine " + node.Name + " --since 14d`",
		})
	}

	for _, disk := range node.Disks {
		if holdsFullVolume(status, node.Name, disk.Name) {
			continue // it has the alert about a full disk
		}

		check(config.DescribeDisk(disk.Name), disk.Forecast)
		if disk.Fast != nil {
			check("the fast part "+disk.Fast.Path, disk.Fast.Forecast)
		}
	}
})

func holdsFullVolume(status *view, node, disk string) bool {
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		if volume.DiskOn(node) == disk && slices.Contains(fullNodes(volume), node) {
			return true
		}
	}
	return false
}

// volumeFilling reports volumes that will reach their configured size within weeks.
var volumeFilling = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	if volume.Forecast == nil || !volume.Forecast.Soon {
		return
	}

	found(finding{
		Text:   "it will reach its size " + whenFull(volume.Forecast),
		Remedy: sizeRemedy(volume),
		Detail: growthText(volume.Forecast) + "; see `holdfast top " + volume.Name + " --since 14d`",
	})
})

func whenFull(forecast *api.Forecast) string {
	if forecast.FullIn < 48*time.Hour {
		return "within two days"
	}
	return fmt.Sprintf("in about %.0f days", forecast.FullIn.Hours()/24)
}

func growthText(forecast *api.Forecast) string {
	return fmt.Sprintf("Its use has grown by %s a day in the last %.0f days",
		humanize.IBytes(uint64(forecast.BytesPerDay)), forecast.Basis.Hours()/24)
}
