package compat

// The commits of the releases. They are named by their hashes, because a clone may have no tags.
const (
	Release10 = "a7b76af59ead4b7fb2b9beb894f8f79b3f270ad9"
	Release11 = "1f1e11ee927944f7324f850580d87abd326ada23"
)
