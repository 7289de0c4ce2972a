package forming

import (
	"testing"

	"holdfast/test/secrettest"
)

func TestSecretsAreNotPrinted(t *testing.T) {
	secrettest.WantHidden(t, invitation{Token: "SECRET"}, "SECRET")
}
