package cli

import (
	"fmt"
	"regexp"
	"strings"

	"holdfast/internal/cluster/config"
)

// tense completes the verbs in a description of changes.
type tense string

const (
	alreadyMade tense = "was"
	yetToBeMade tense = "will be"
)

// describeChanges returns a sentence for each change, with its warning on the line below. It is for
// readers who have no cluster file before them, to which the keys of config.Render would refer.
func describeChanges(changes []config.Change, when tense) string {
	var text strings.Builder
	for _, change := range changes {
		fmt.Fprintln(&text, describeChange(change, when))
		if change.Danger != "" {
			fmt.Fprintln(&text, "  ! "+change.Danger)
		}
	}
	return text.String()
}

// listElement matches the start of a key that selects an element of a list, such as
// "volumes[main].".
var listElement = regexp.MustCompile(`^(volume|export|node|group|backup|mirror)s\[(.*?)\](?:\.|$)`)

// settingMeanings explains the changes whose keys and values say little.
var settingMeanings = map[[2]string]string{
	{"address.kind", "ip"}:     "so that the address moves with the leader",
	{"address.kind", "listen"}: "so that Holdfast does not move the address",
}

func describeChange(change config.Change, when tense) string {
	var owners []string
	setting := change.Key
	for {
		match := listElement.FindStringSubmatch(setting)
		if match == nil {
			break
		}
		owners = append([]string{match[1] + " " + match[2]}, owners...)
		setting = setting[len(match[0]):]
	}

	isWholeElement := setting == ""
	if !isWholeElement {
		owners = append([]string{"the setting " + setting}, owners...)
	}
	text := strings.Join(owners, " of ") + " " + string(when)

	switch {
	case change.Op == config.OpRemove:
		text += " removed" + inParentheses(change.Old)
	case change.Op == config.OpAdd && (isWholeElement || change.New == ""):
		text += " added" + inParentheses(change.New)
	case change.Op == config.OpAdd:
		text += " set to " + change.New
	case change.Old == "" || change.New == "":
		text += " changed" + inParentheses(change.Old+change.New)
	default:
		text += fmt.Sprintf(" changed from %q to %q", change.Old, change.New)
	}

	if meaning := settingMeanings[[2]string{setting, change.New}]; meaning != "" {
		text += ", " + meaning
	}
	return text
}

// inParentheses returns a remark to append to a sentence, or "" if there is none.
func inParentheses(remark string) string {
	if remark == "" {
		return ""
	}
	return " (" + remark + ")"
}
