// Package holdfast has what the programs take from the top of the repository: the number of the
// release, and the manual. It is not a public interface; package client is.
package holdfast

import "embed"

// Release is the release that this source builds. Between releases, it is the next one followed by
// "~dev", which Debian and RPM sort before that release.
const Release = "1.2.0"

// Manual has the Markdown pages and the pictures of the manual, at their paths in the repository.
//
//go:embed docs/*.md docs/*/*.md docs/images CHANGELOG.md KNOWN_ISSUES.md SECURITY.md
var Manual embed.FS
