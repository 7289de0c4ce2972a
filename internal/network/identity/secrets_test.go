package identity

import (
	"testing"

	"holdfast/test/secrettest"
)

func TestSecretsAreNotPrinted(t *testing.T) {
	token := Token{ID: randomText(tokenIDBytes)}
	secrettest.WantHidden(t, token, token.String())
}
