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
)

// ChecklistCodes lists the codes in the order of the checklist.
var ChecklistCodes = []string{ChecklistSnapshots, ChecklistBackup, ChecklistNotify, ChecklistDrill, ChecklistZones}

// ChecklistItem is a precaution that the cluster lacks. It does not affect the verdict.
type ChecklistItem struct {
	Code string `json:"code"` // snapshots, backup, notify, drill or zones
	// Text and Remedy say what is missing and what to do, each in one sentence.
	Text   string `json:"text"`
	Remedy string `json:"remedy"`
	// Volumes lists the volumes that lack the precaution.
	Volumes []string `json:"volumes,omitzero"`
	// Dismissed is set if an administrator has asked not to be reminded.
	Dismissed bool `json:"dismissed,omitzero"`
}

// ChecklistRequest replaces the set of dismissed items.
type ChecklistRequest struct {
	// Dismissed lists the items not to be reminded of: snapshots, backup, notify, drill or zones.
	// All others are restored.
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
