package event

import (
	"cmp"
	"encoding/json"

	"holdfast/internal/cluster/config"
)

// Changes is a list of changed settings. It holds the list in encoded form, because programs
// compare events with ==, which a slice would forbid.
type Changes struct{ encoded string }

// NewChanges returns the Changes that consist of list.
func NewChanges(list []config.Change) Changes {
	if len(list) == 0 {
		return Changes{}
	}
	encoded, _ := json.Marshal(list) // strings always have an encoding
	return Changes{encoded: string(encoded)}
}

// List returns the changes.
func (c Changes) List() []config.Change {
	var list []config.Change
	_ = json.Unmarshal([]byte(c.encoded), &list) // only the zero value fails, and it has none
	return list
}

// Size returns the length of the encoded list in bytes.
func (c Changes) Size() int { return len(c.encoded) }

// MarshalJSON implements json.Marshaler.
func (c Changes) MarshalJSON() ([]byte, error) { return []byte(cmp.Or(c.encoded, "[]")), nil }

// UnmarshalJSON implements json.Unmarshaler.
func (c *Changes) UnmarshalJSON(text []byte) error {
	var list []config.Change
	if err := json.Unmarshal(text, &list); err != nil {
		return err
	}
	*c = NewChanges(list)
	return nil
}

// JSONSchemaAlias returns a value of the type that the API's description shows for Changes.
func (Changes) JSONSchemaAlias() any { return []config.Change{} }
