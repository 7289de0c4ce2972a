#!/usr/bin/env bash
# `./dev rename HOST/OWNER/REPOSITORY` gives the project its public address. It is needed once, so
# it also removes itself and its test.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { echo "rename: $*" >&2 && exit 1; }

module=${1:-}
[[ $module =~ ^[a-z0-9-]+(\.[a-z0-9-]+)+(/[A-Za-z0-9][A-Za-z0-9._-]*){2,}$ && $module != *.git ]] ||
	fail "\"$module\" is not a repository's address; write HOST/OWNER/REPOSITORY, without https:// and .git"
[ -z "$(git status --porcelain)" ] || fail "the checkout has uncommitted changes; commit them first, so that git can undo the renaming"
url=https://$module

git rm --quiet packaging/rename.sh packaging/rename_test.go
sed -i -e '/^  rename /,+1d' -e '/^rename) /d' -e 's|; ./dev rename$||' dev

# An import path is quoted, and continues with a directory of Go code. Other names that start with
# "holdfast/", such as those of the protocols between nodes, must not change.
directories=$(git ls-files '*/*.go' | cut -d/ -f1 | sort -u | paste -sd'|')
git ls-files -z '*.go' | xargs -0 sed -i -E "s#^\t\"holdfast\"\$#\t\"$module\"#" # the top package
git ls-files -z '*.go' '*.md' | xargs -0 sed -i -E "s#([\"\`])holdfast/($directories)\b#\1$module/\2#g"
sed -i "s#Module.Path == \"holdfast\"#Module.Path == \"$module\"#" test/policy/types_test.go
for file in $(git ls-files '*go.mod') client/client_test.go; do
	sed -i -E -e "s#(module|require|replace) holdfast\b#\1 $module#g" -e "s#^\tholdfast v#\t$module v#" "$file"
	[[ $file != *go.mod ]] || go mod edit -fmt "$file"
done
git ls-files -z '*.go' | xargs -0 gofmt -w

sed -i "/^license: /a homepage: $url" packaging/nfpm.yaml cloud/aws/packaging/nfpm.yaml
echo "home: $url" >>deploy/helm/holdfast/Chart.yaml
sed -i -e '/^Holdfast has no public host yet/,/^$/d' -e "s#RELEASES#$url/releases#g" docs/guide/install.md
sed -i "/^In a checkout, with the Go version/i \`go install $module/cmd/holdfast@latest\` installs only the binary.\n" docs/guide/install.md
sed -i '/^## Give the repository its address$/,/^## /{/^## Give the repository its address$/d; /^## /!d}' docs/design/publish-a-release.md
sed -i "/^Holdfast has no public host yet/,/^\$/c Report it privately on the repository's [Security page]($url/security).\n" SECURITY.md
sed -i 's/because the repository has no host yet/until a tag has run it/' docs/design/qualification.md

# .github/workflows/release.yml pushes to GitHub's registry, whose names are in lowercase.
if [[ $module = github.com/* ]]; then
	registry=ghcr.io/${module#*/}
	sed -i -e "s#^  registry: \"\"#  registry: \"${registry,,}\"#" -e 's/# Required: the registry/# The registry/' deploy/helm/holdfast/values.yaml
	sed -i "s#registry.example.com/storage#${registry,,}#g" docs/clouds/run-in-kubernetes.md
else
	echo "note: set image.registry in deploy/helm/holdfast/values.yaml, and check the links to $url/releases and $url/security"
fi
echo "SECURITY.md now names $url/security; enable private reports of vulnerabilities there."
echo "The module is now $module. Review the changes with \`git diff HEAD\`, and commit them. The code has changed, so run ./dev qualify again."
