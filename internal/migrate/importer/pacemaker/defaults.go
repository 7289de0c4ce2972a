package pacemaker

import (
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
)

// defaults maps the names of settings to their default values, separated by spaces if there are
// several spellings. The source is "Pacemaker Explained" for release 2.1, with the new names of
// 3.0.
//
// Tools such as Hawk write defaults into the CIB. Such a setting means the same as its absence, and
// so needs no decision.
type defaults map[string]string

var propertyDefaults = defaults{
	"stonith-action":                      "reboot",
	"fencing-action":                      "reboot",
	"stonith-timeout":                     "60s",
	"fencing-timeout":                     "60s",
	"stonith-max-attempts":                "10",
	"fencing-max-attempts":                "10",
	"stonith-watchdog-timeout":            "0",
	"fencing-watchdog-timeout":            "0",
	"fence-reaction":                      "stop",
	"fencing-reaction":                    "stop",
	"concurrent-fencing":                  "false true", // it depends on the release
	"startup-fencing":                     "true",
	"priority-fencing-delay":              "0",
	"start-failure-is-fatal":              "true",
	"enable-startup-probes":               "true",
	"stop-all-resources":                  "false",
	"stop-orphan-resources":               "true",
	"stop-removed-resources":              "true",
	"stop-orphan-actions":                 "true",
	"cancel-removed-actions":              "true",
	"remove-after-stop":                   "false",
	"is-managed-default":                  "true",
	"default-action-timeout":              "20s",
	"enable-acl":                          "false",
	"placement-strategy":                  "default",
	"node-health-strategy":                "none",
	"node-health-base":                    "0",
	"node-health-green":                   "0",
	"node-health-yellow":                  "0",
	"node-health-red":                     "-infinity",
	"node-action-limit":                   "0",
	"node-pending-timeout":                "0",
	"migration-limit":                     "-1",
	"load-threshold":                      "80%",
	"shutdown-lock":                       "false",
	"shutdown-lock-limit":                 "0",
	"shutdown-escalation":                 "20min",
	"cluster-delay":                       "60s",
	"cluster-ipc-limit":                   "500",
	"election-timeout":                    "2min",
	"join-integration-timeout":            "3min",
	"join-finalization-timeout":           "30min",
	"crmd-integration-timeout":            "3min",
	"crmd-finalization-timeout":           "30min",
	"transition-delay":                    "0",
	"crmd-transition-delay":               "0",
	"remote-tls-port":                     "0",
	"remote-clear-port":                   "0",
	"default-resource-failure-stickiness": "0",
}

var metaDefaults = defaults{
	"priority":              "0",
	"critical":              "true",
	"multiple-active":       "stop_start",
	"migration-threshold":   "infinity +infinity 1000000 0",
	"failure-timeout":       "0",
	"allow-migrate":         "false",
	"allow-unhealthy-nodes": "false",
	"requires":              "quorum fencing", // it depends on stonith-enabled
}

var groupDefaults = defaults{
	"ordered":    "true",
	"collocated": "true",
}

var cloneDefaults = defaults{
	"globally-unique": "false",
	"ordered":         "false",
	"clone-min":       "0",
}

var operationDefaults = defaults{
	"enabled":         "true",
	"depth":           "0",
	"OCF_CHECK_LEVEL": "0",
	"start-delay":     "0 0s",
}

var fenceDefaults = defaults{
	"pcmk_action_limit":    "1",
	"pcmk_host_argument":   "port plug",
	"pcmk_reboot_action":   "reboot",
	"pcmk_off_action":      "off",
	"pcmk_on_action":       "on",
	"pcmk_list_action":     "list",
	"pcmk_monitor_action":  "monitor",
	"pcmk_status_action":   "status",
	"pcmk_reboot_timeout":  "60s",
	"pcmk_off_timeout":     "60s",
	"pcmk_on_timeout":      "60s",
	"pcmk_list_timeout":    "60s",
	"pcmk_monitor_timeout": "60s",
	"pcmk_status_timeout":  "60s",
	"pcmk_reboot_retries":  "2",
	"pcmk_off_retries":     "2",
	"pcmk_on_retries":      "2",
	"pcmk_list_retries":    "2",
	"pcmk_monitor_retries": "2",
	"pcmk_status_retries":  "2",
}

// claim claims the settings that have their default values, and returns the others.
func (d defaults) claim(settings importer.Tokens) (others importer.Tokens) {
	for _, t := range settings {
		isSpelling := func(value string) bool { return sameValue(t.Value, value) }
		if slices.ContainsFunc(strings.Fields(d[t.Name]), isSpelling) && settings.Find(t.Name) == t {
			t.Use()
		} else {
			others = append(others, t)
		}
	}
	return others
}

// sameValue reports whether a setting's value means the same as the lowercase word.
func sameValue(value, word string) bool {
	if oneOf(value, word) || booleanWord(value) == word {
		return true
	}
	a, isDuration := parseDuration(value)
	b, wordIsDuration := parseDuration(word)
	return isDuration && wordIsDuration && a == b
}
