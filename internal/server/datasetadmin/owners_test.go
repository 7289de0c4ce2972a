package datasetadmin

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// manyOwners is a volume in which each owner uses as many bytes as its ID says.
type manyOwners struct {
	Volume
	count uint32
}

func (v manyOwners) Owners(_ string, fn func(schema.OwnerUsage) bool) error {
	for id := range v.count {
		fn(schema.OwnerUsage{ID: id, Usage: exportfs.Usage{Bytes: uint64(id)}})
	}
	return nil
}

func TestOnlyLargestOwnersAreListed(t *testing.T) {
	const omitted = maxOwners + 7
	v := manyOwners{count: maxOwners + omitted}

	list, err := Owners(t.Context(), v, api.UsageOptions{Path: "/x"})
	if err != nil || len(list) != maxOwners {
		t.Fatalf("got %d owners (%v), want %d", len(list), err, maxOwners)
	}
	if last := list[len(list)-1]; last.ID != omitted || last.Omitted != omitted {
		t.Errorf("the last entry is %+v, want %d as its ID and as Omitted", last, omitted)
	}
}
