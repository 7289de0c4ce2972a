package web

import (
	"testing"

	"holdfast/test/secrettest"
)

func TestSecretsAreNotPrinted(t *testing.T) {
	secrettest.WantHidden(t, loginRequest{Password: "SECRET", Secret: "SECRET"}, "SECRET")
	secrettest.WantHidden(t, sessionResponse{Proof: "SECRET", Ticket: "SECRET"}, "SECRET")
}
