package api

import "holdfast/internal/cluster/right"

// OpSetChecklist chooses the items of the status's checklist that are dismissed, for all users.
var OpSetChecklist = public[ChecklistRequest, Change]("PUT /v1/checklist", right.Change)

// The codes of the checklist's items.
const (
	ChecklistSnapshots = "snapshots"
	ChecklistBackup    = "backup"
	ChecklistNotify    = "notify"
	ChecklistDrill     = "drill"
	ChecklistZones     = "zones"
	// ChecklistDelegations is a suggestion, and has an item for each volume that it concerns.
	ChecklistDelegations = "delegations"
)

// ChecklistCodes lists the codes in the order of the checklist.
var ChecklistCodes = []string{
	ChecklistSnapshots, ChecklistBackup, ChecklistNotify, ChecklistDrill, ChecklistZones, ChecklistDelegations,
}

// ChecklistItem is a precaution that the cluster lacks, or a setting that would make it faster. It
// does not affect the verdict.
type ChecklistItem struct {
	// Code is snapshots, backup, notify, drill, zones or delegations. Later releases may add codes.
	Code string `json:"code"`
	// Suggestion is set if the item is about speed, and not a precaution. Its code may then recur
	// for other volumes.
	Suggestion bool `json:"suggestion,omitzero"`
	// Text and Remedy say what is missing and what to do, each in one sentence.
	Text   string `json:"text"`
	Remedy string `json:"remedy"`
	// Price says what following the remedy gives up, if anything.
	Price string `json:"price,omitzero"`
	// Volumes lists the volumes that the item concerns.
	Volumes []string `json:"volumes,omitzero"`
	// Dismissed is set if an administrator has asked not to be reminded.
	Dismissed bool `json:"dismissed,omitzero"`
}

// ChecklistRequest replaces the set of dismissed items.
type ChecklistRequest struct {
	// Dismissed lists the items not to be reminded of: snapshots, backup, notify, drill, zones or
	// delegations. All others are restored.
	Dismissed []string `json:"dismissed,omitzero"`
}

// Check refuses unknown codes.
func (r *ChecklistRequest) Check() error {
	for _, code := range r.Dismissed {
		if err := checkChoice("item", code, ChecklistCodes); err != nil {
			return err
		}
	}
	return nil
}
