package alert

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"holdfast/internal/admin/manual"
)

var update = flag.Bool("update", false, "write the alerts in docs/reference/alerts.md anew")

// furtherReading has the place in the manual to which an alert's section leads on. It lists the
// alerts whose Meaning and Action have no link.
var furtherReading = map[string]manual.Link{
	"node-removed":            "guide/respond-to-a-failure#a-node-or-its-system-disk-is-lost",
	"not-contacted":           "guide/respond-to-a-failure#one-node-is-down",
	"replica-behind":          "guide/respond-to-a-failure#one-node-is-down",
	"replica-coming":          "guide/respond-to-a-failure#one-node-is-down",
	"volume-weak":             "guide/respond-to-a-failure#one-node-is-down",
	"node-behind":             "guide/respond-to-a-failure#one-node-is-down",
	"no-quorum":               "guide/respond-to-a-failure#two-nodes-are-down",
	"leader-unseen":           "guide/respond-to-a-failure#two-nodes-are-down",
	"one-copy":                "guide/respond-to-a-failure#decide-whether-it-can-wait",
	"replica-files-gone":      "guide/respond-to-a-failure#data-is-damaged",
	"newest-data-away":        "how-to/recover#in-a-cluster-with-a-witness",
	"replica-ahead":           "how-to/recover#a-node-was-restored-from-a-snapshot",
	"replica-rolled-back":     "how-to/recover#a-node-was-restored-from-a-snapshot",
	"data-lost":               "how-to/verify-data#a-file-is-damaged-on-every-copy",
	"disk-full":               "guide/get-more-space#make-room-on-a-full-disk",
	"no-space":                "guide/get-more-space#make-room-on-a-full-disk",
	"disk-hangs":              "guide/replace-a-dead-disk#find-the-failed-disk",
	"volume-takeover":         "guide/how-it-works#what-happens-in-a-failover",
	"two-voters":              "guide/plan-a-cluster#choose-the-number-of-machines",
	"few-copies":              "guide/plan-a-cluster#choose-the-number-of-machines",
	"single-copy":             "guide/plan-a-cluster#choose-the-number-of-machines",
	"address-shared":          "guide/plan-a-cluster#prepare-the-network",
	"export-quota":            "guide/manage-volumes#set-quotas",
	"owner-quota":             "guide/manage-volumes#set-quotas",
	"not-in-effect":           "guide/manage-volumes#change-a-volume",
	"standby":                 "guide/maintain-a-cluster#reboot-or-repair-a-node",
	"maintenance":             "guide/maintain-a-cluster#pause-notifications",
	"snapshots-failing":       "guide/use-snapshots#take-snapshots-on-a-schedule",
	"export-stalled":          "guide/use-snapshots#roll-an-export-back",
	"backup-old":              "guide/back-up-and-restore#list-the-backups",
	"backup-failed":           "guide/back-up-and-restore#list-the-backups",
	"address-lost":            "guide/symptoms#server-not-responding",
	"address-unanswered":      "guide/symptoms#server-not-responding",
	"clients-silent":          "guide/symptoms#server-not-responding",
	"client-path":             "guide/symptoms#server-not-responding",
	"cannot-serve":            "guide/symptoms#server-not-responding",
	"shut-out":                "guide/symptoms#server-not-responding",
	"client-refused":          "guide/symptoms#access-denied-by-server",
	"clock-wrong":             "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"clocks-differ":           "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"own-certificate-expired": "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"certificate-expired":     "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"certificate-expiring":    "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"exhausted":               "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"large-packets-lost":      "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"packets-lost":            "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"no-link":                 "how-to/troubleshoot#diagnose-a-machine-or-the-network",
	"requests-wait":           "how-to/troubleshoot#find-the-scarce-resource",
	"cpu-short":               "how-to/troubleshoot#find-the-scarce-resource",
	"memory-short":            "how-to/troubleshoot#find-the-scarce-resource",
	"disk-slow":               "how-to/troubleshoot#find-the-scarce-resource",
	"crowded":                 "how-to/troubleshoot#find-the-scarce-resource",
	"old-keys":                "how-to/replace-the-keys#let-a-node-return",
	"rotation-unfinished":     "how-to/replace-the-keys#3-end-the-old-ones",
	"v3-locks-elsewhere":      "how-to/mount-on-the-nodes#mount-the-volume",
	"audit-loss":              "how-to/keep-an-audit-log#when-the-log-is-full",
	"tls-expiry":              "how-to/secure-exports#tls",
	"names-unanswered":        "reference/exports#host-names",
	"names-unknown":           "reference/exports#host-names",
	"export-extent":           "reference/exports#nested-exports",
	"must-answer":             "reference/volumes#client-reachability",
	"copies-kept":             "reference/data-directory#contents",
	"withdrawn":               "migration/migrate-from-knfsd#undo-the-switch",
	"grace-period":            "migration/migrate-from-knfsd#9-check-the-result",
	"copy-interrupted":        "migration/migrate-from-knfsd#6-copy-the-files",
	"address-unverified":      "clouds/move-addresses-in-a-cloud#how-holdfast-uses-an-agent",
	"group-unpublished":       "clouds/move-addresses-in-a-cloud#how-holdfast-uses-an-agent",
	"pair-behind":             "failover-groups/set-up-fencing#in-a-pair",
	"pair-alone":              "failover-groups/set-up-fencing#in-a-pair",
	"pair-unready":            "failover-groups/set-up-fencing#in-a-pair",
	"pair-fencing":            "failover-groups/set-up-fencing#confirm-that-a-machine-is-off",
	"pair-stuck":              "failover-groups/set-up-fencing#confirm-that-a-machine-is-off",
	"one-link":                "failover-groups/set-up-fencing#add-a-second-link",
	"group-unguarded":         "failover-groups/set-up-fencing#watchdog",
	"group-fence":             "failover-groups/set-up-fencing#test-the-devices",
	"group-stopped":           "failover-groups/how-groups-work#failures",
	"group-unsettled":         "failover-groups/how-groups-work#failures",
	"group-failed":            "failover-groups/how-groups-work#failures",
	"group-alone":             "failover-groups/how-groups-work#failures",
	"group-unmanaged":         "failover-groups/use-failover-groups#work-on-a-resource-by-hand",
	"stray-volumes":           "failover-groups/use-failover-groups#release-the-volume",
	"leftover-files":          "failover-groups/use-failover-groups#release-the-volume",
}

// sectionOf returns the Markdown of a rule's section in the manual.
func sectionOf(t *testing.T, r *Rule) string {
	t.Helper()
	action := r.Action
	if link, ok := furtherReading[r.Code]; ok {
		text, err := manual.Text(link)
		if err != nil {
			t.Errorf("the further reading for %s: %v", r.Code, err)
		}

		heading, _, _ := strings.Cut(strings.TrimLeft(text, "# "), "\n")
		destination := "../" + strings.Replace(string(link), "#", ".md#", 1)
		action += fmt.Sprintf(". See [%s](%s)", strings.TrimLeft(heading, "0123456789. "), destination)
	}
	if !strings.Contains(r.Meaning+action, "](") {
		t.Errorf("%s leads nowhere in the manual: add it to furtherReading", r.Code)
	}

	meaning := strings.ToUpper(r.Meaning[:1]) + r.Meaning[1:]
	return fmt.Sprintf("\n### %s\n\n> %s\n\n%s.\n\n**What to do:** %s.\n", r.Code, r.Message, meaning, action)
}

// TestManualPage checks that the manual's list of alerts matches the rules. Each alert has a
// section under its code, to which manual.ForAlert links.
func TestManualPage(t *testing.T) {
	const path = "../../../docs/reference/alerts.md"
	const marker = "[//]: # (the rest is generated by ./dev generate)\n"
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	introduction, old, ok := strings.Cut(string(page), marker)
	if !ok {
		t.Fatalf("%s lacks the line %q", path, marker)
	}

	var sections strings.Builder
	for _, r := range rules {
		sections.WriteString(sectionOf(t, &r))
	}
	if old == sections.String() {
		return
	}

	if !*update {
		t.Errorf("the alerts in %s are not those of the rules: run ./dev generate", path)
		return
	}
	if err := os.WriteFile(path, []byte(introduction+marker+sections.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestEveryAlertLinksToTheManual(t *testing.T) {
	for _, r := range rules {
		text, err := manual.Text(manual.ForAlert(r.Code))
		if err != nil || !strings.Contains(text, r.Message) {
			t.Errorf("the section of %s: got %q and the error %v, want its message", r.Code, text, err)
		}
	}
}
