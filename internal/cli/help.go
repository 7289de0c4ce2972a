package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/admin/manual"
)

// sections has the place in the manual that explains each command. A command that is not listed
// has that of its parent. TestSections checks this table.
var sections = map[string]manual.Link{
	"": manual.Contents,

	"demo":             "guide/how-it-works#what-happens-in-a-failover",
	"doctor":           "guide/tutorial#check-the-machines",
	"doctor checklist": "guide/monitor#see-what-is-missing",
	"doctor report":    "how-to/troubleshoot#report-a-bug",
	"init":             "guide/tutorial#form-the-cluster",
	"join":             "guide/replace-the-servers#add-a-node",
	"serve":            "how-to/form-a-cluster#without-a-package",

	"audit":            "how-to/keep-an-audit-log#search-the-log",
	"clients":          "guide/symptoms#access-denied-by-server",
	"clients limit":    "how-to/share-a-cluster#limit-a-client",
	"clients release":  "guide/mount#find-and-release-locks",
	"events":           "guide/monitor#find-out-what-happened",
	"events failovers": "how-to/run-a-drill#review-a-failover",
	"explain":          "guide/monitor#read-the-status",
	"status":           "guide/monitor#read-the-status",
	"top":              "how-to/troubleshoot#find-the-source-of-the-load",
	"version":          "reference/releases#upgrades",
	"web":              "guide/use-the-web-page#log-in",

	"alert":        "guide/monitor#get-notified-of-alerts",
	"alert list":   "guide/monitor#list-or-remove-channels",
	"alert remove": "guide/monitor#list-or-remove-channels",
	"alert test":   "guide/monitor#test-the-channels",

	"backup":            "guide/back-up-and-restore",
	"backup add":        "guide/back-up-and-restore#back-up-to-a-directory",
	"backup change-key": "how-to/manage-backups#change-a-backups-key",
	"backup list":       "guide/back-up-and-restore#list-the-backups",
	"backup remove":     "how-to/manage-backups#change-or-remove-a-job",
	"backup restore":    "guide/back-up-and-restore#restore-an-export",
	"backup run":        "guide/back-up-and-restore#make-a-backup-now",
	"backup set":        "how-to/manage-backups#change-or-remove-a-job",
	"backup verify":     "guide/back-up-and-restore#verify-the-backups",

	"cert":        "how-to/administer-remotely#run-commands-with-a-certificate",
	"cert revoke": "how-to/administer-remotely#a-certificate",
	"cert rotate": "how-to/replace-the-keys",

	"config":               "guide/manage-volumes#keep-the-configuration-in-a-file",
	"config import":        "migration/migrate-an-nfs-server#import-the-exports",
	"config secret":        "reference/secrets",
	"config secret remove": "reference/secrets#replace-or-remove-a-secret",
	"config secret set":    "reference/secrets#store-a-secret",

	"export":               "guide/manage-volumes#export-a-directory",
	"export file":          "guide/restore-a-file#find-the-file",
	"export file restore":  "guide/restore-a-file#bring-the-file-back",
	"export file restores": "guide/restore-a-file#follow-or-cancel-a-restore",
	"export list":          "guide/manage-volumes#choose-who-may-mount-an-export",
	"export map":           "how-to/share-a-cluster#give-nfsv3-clients-the-same-tree",
	"export remove":        "guide/manage-volumes#remove-an-export-or-a-volume",
	"export set":           "guide/manage-volumes#choose-who-may-mount-an-export",

	"group":            "failover-groups/use-failover-groups",
	"group add":        "failover-groups/use-failover-groups#create-a-group",
	"group fence-peer": "failover-groups/set-up-fencing#drbd",
	"group remove":     "failover-groups/use-failover-groups#stop-or-delete-the-group",
	"group retry":      "failover-groups/how-groups-work#a-resource-or-a-monitor-fails",
	"group set":        "failover-groups/use-failover-groups#change-the-group",
	"group start":      "failover-groups/use-failover-groups#stop-or-delete-the-group",
	"group stop":       "failover-groups/use-failover-groups#stop-or-delete-the-group",

	"mirror":         "how-to/mirror-an-export",
	"mirror add":     "how-to/mirror-an-export#set-up-the-mirror",
	"mirror demote":  "how-to/mirror-an-export#switch-sites-without-loss",
	"mirror list":    "how-to/mirror-an-export#check-the-mirror",
	"mirror promote": "how-to/mirror-an-export#after-the-loss-of-a-site",
	"mirror remove":  "how-to/mirror-an-export#change-or-remove-a-mirror",
	"mirror set":     "how-to/mirror-an-export#change-or-remove-a-mirror",
	"mirror sync":    "how-to/mirror-an-export#check-the-mirror",

	"node":                  "guide/replace-the-servers#add-a-node",
	"node confirm-off":      "failover-groups/set-up-fencing#confirm-that-a-machine-is-off",
	"node disk":             "guide/get-more-space#add-a-disk",
	"node disk list":        "guide/replace-a-dead-disk#find-the-failed-disk",
	"node disk remove":      "guide/get-more-space#remove-a-disk",
	"node disk replace":     "guide/replace-a-dead-disk#replace-the-disk",
	"node finalize-upgrade": "guide/maintain-a-cluster#finalize-the-upgrade",
	"node form":             "how-to/form-a-cluster#without-an-administrator",
	"node maintenance":      "guide/maintain-a-cluster#pause-notifications",
	"node readmit":          "how-to/replace-the-keys#let-a-node-return",
	"node remove":           "guide/replace-the-servers#remove-a-node",
	"node replace":          "guide/respond-to-a-failure#a-node-or-its-system-disk-is-lost",
	"node roll":             "guide/maintain-a-cluster#upgrade",
	"node run-groups":       "failover-groups/use-failover-groups#requirements",
	"node set":              "reference/configuration#nodes",
	"node token":            "how-to/administer-remotely#a-join-token-or-secret",

	"quota":      "guide/manage-volumes#set-quotas",
	"quota list": "guide/manage-volumes#see-the-usage",

	"snapshot":          "guide/use-snapshots",
	"snapshot add":      "guide/use-snapshots#take-a-snapshot",
	"snapshot clone":    "how-to/clone-an-export#create-a-clone",
	"snapshot diff":     "guide/use-snapshots#roll-an-export-back",
	"snapshot list":     "guide/use-snapshots#see-what-snapshots-cost",
	"snapshot lock":     "how-to/lock-snapshots#lock-a-snapshot",
	"snapshot remove":   "guide/use-snapshots#delete-snapshots",
	"snapshot rollback": "guide/use-snapshots#roll-an-export-back",

	"switch":        "migration/migrate-from-knfsd#8-switch",
	"switch copy":   "migration/migrate-from-knfsd#6-copy-the-files",
	"switch retire": "migration/migrate-from-knfsd#retire-the-old-file-handles",
	"switch status": "migration/migrate-from-knfsd#9-check-the-result",
	"switch undo":   "migration/migrate-from-knfsd#undo-the-switch",

	"user":        "guide/use-the-web-page#add-users",
	"user remove": "guide/use-the-web-page#change-or-remove-a-user",
	"user set":    "guide/use-the-web-page#change-or-remove-a-user",

	"volume":           "guide/manage-volumes#add-a-volume",
	"volume adopt":     "migration/migrate-an-nfs-server#adopt-the-files-of-a-stopped-server",
	"volume check":     "how-to/verify-data#verify-everything-now",
	"volume keys":      "how-to/secure-exports#change-the-keys",
	"volume locks":     "guide/mount#find-and-release-locks",
	"volume release":   "migration/migrate-an-nfs-server#release-a-volume",
	"volume remove":    "guide/manage-volumes#remove-an-export-or-a-volume",
	"volume replicate": "failover-groups/use-failover-groups#convert-it-to-a-replicated-volume",
	"volume set":       "guide/manage-volumes#change-a-volume",
	"volume show":      "guide/manage-volumes#change-a-volume",

	"drill":     "guide/maintain-a-cluster#rehearse-a-failover",
	"move":      "guide/maintain-a-cluster#move-a-volume",
	"recover":   "guide/respond-to-a-failure#the-majority-is-lost",
	"standby":   "guide/maintain-a-cluster#reboot-or-repair-a-node",
	"unstandby": "guide/maintain-a-cluster#reboot-or-repair-a-node",
}

// sectionOf returns the place in the manual that explains a command.
func sectionOf(command *cobra.Command) manual.Link {
	if link, ok := sections[strings.Join(pathOf(command), " ")]; ok {
		return link
	}
	return sectionOf(command.Parent())
}

// addManualLink ends a command's description with the way to its place in the manual.
func addManualLink(command *cobra.Command) {
	command.Long += "\n\nManual: " + sectionOf(command).Command()
}

// namesManual reports whether an argument of `holdfast help` is meant for the manual. One with a
// slash is, even if it is misspelled.
func namesManual(word string) bool {
	_, err := manual.Text(manual.Link(word))
	return strings.Contains(word, "/") || !errors.Is(err, manual.ErrNoPage)
}

// printManual prints a page or a section of the manual.
func printManual(o *options, link manual.Link) error {
	text, err := manual.Text(link)
	if err != nil {
		return usagef("%s: %w", link, err)
	}
	fmt.Fprint(o.out, text)
	return nil
}

// printAlertLinks prints the way to the manual for each kind of alert.
func printAlertLinks(o *options, alerts []api.Alert) {
	var codes []string
	for i := range alerts {
		if code := alerts[i].Code; !slices.Contains(codes, code) {
			codes = append(codes, code)
			fmt.Fprintln(o.out, "  Manual:", manual.ForAlert(code).Command())
		}
	}
}
