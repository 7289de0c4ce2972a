# The functions of `./dev release`, which reads this file.
#
# A release is one flat directory, because the files of a GitHub release cannot have directories.
# It is also an apt repository and, with its only subdirectory repodata, a dnf repository. The same
# commit, Go version and tools produce identical files. With the same RSA or Ed25519 key, that
# includes the signatures.

architectures=(amd64 arm64)

fail() { echo "release: $*" >&2 && exit 1; }

# release VERSION builds a release in $DIST, or in dist/VERSION. The other functions use its
# variables.
release() {
	version=$1 dist=${DIST:-dist/$1}
	[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+(-(alpha|beta|rc)[0-9]+)?$ ]] || fail "invalid version \"$version\"; write it like 1.2.3 or 1.2.3-rc1"
	[ -n "${HOLDFAST_SIGNING_KEY:-}" ] || fail "no key to sign with; set HOLDFAST_SIGNING_KEY to a fingerprint that \`gpg --list-secret-keys\` shows." \
		"To create a key: gpg --quick-generate-key 'NAME <ADDRESS>' rsa4096 sign never"
	PATH=$cache/helm-$helm/bin:$PATH
	for tool in gpg rpmsign apt-ftparchive createrepo_c jq "$cache/helm-$helm/bin/helm"; do
		command -v "$tool" >/dev/null || fail "$tool is missing; run ./dev setup release"
	done
	[ -z "$(ls -A "$dist" 2>/dev/null)" ] || fail "$dist is not empty; remove it, or set DIST to another directory"
	[ -z "$(git status --porcelain)" ] || echo "note: the checkout has uncommitted changes, so others cannot reproduce this release" >&2

	export LC_ALL=C TZ=UTC SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
	export GPG_TTY=${GPG_TTY:-$(tty || true)} # gpg asks for the passphrase there
	umask 022
	work=$(mktemp -d) && out=$work/out
	trap 'rm -rf "$work"' EXIT
	choose_key
	sign --detach-sign <<<"" >/dev/null # a wrong passphrase should not cost a build

	# Debian and RPM sort 1.2.3~rc1 before 1.2.3, but GitHub renames files that have a tilde.
	DIST=$out package -aws "${version/-/\~}" "${architectures[@]}"
	for file in "$out"/*~*; do
		[ ! -e "$file" ] || mv "$file" "${file%~*}-${file##*~}"
	done
	DIST=$work TAG=$version HOLDFAST_VERSION=${version/-/\~} image "" "${architectures[@]}"
	for arch in "${architectures[@]}"; do add_architecture "$arch"; done
	chart
	(cd "$out" && index_and_sign)
	mkdir -p "$dist"
	cp -r "$out/." "$dist"
	echo "release $version is in $dist, signed with $key"
}

# choose_key sets the key's fingerprint, and the time that signatures state: the commit's, unless
# the key is younger.
choose_key() {
	local listing
	listing=$(gpg --list-secret-keys --with-colons "$HOLDFAST_SIGNING_KEY") && [ "$(grep -c ^sec: <<<"$listing")" = 1 ] ||
		fail "HOLDFAST_SIGNING_KEY must name exactly one secret key; use a fingerprint that \`gpg --list-secret-keys\` shows"
	[[ $(grep ^sec: <<<"$listing" | cut -d: -f12) = *S* ]] || fail "the key $HOLDFAST_SIGNING_KEY cannot sign; extend it if it has expired, or use another key"
	key=$(grep -m1 ^fpr: <<<"$listing" | cut -d: -f10)
	signed=$({ echo "$SOURCE_DATE_EPOCH" && grep -E '^(sec|ssb):' <<<"$listing" | cut -d: -f6; } | sort -n | tail -1)
}

# pack_tar DIRECTORY NAME prints a compressed archive that does not depend on the machine.
pack_tar() { tar --create --directory "$1" --sort name --format gnu --mtime "@$SOURCE_DATE_EPOCH" --owner 0 --group 0 --numeric-owner "$2" | gzip -n; }

sign() { gpg --quiet --armor --local-user "$key" --digest-algo SHA256 --faked-system-time "$signed!" "$@"; }

# add_architecture ARCH adds the archive, the images, the SBOMs and the licenses. It takes the files
# out of the packages and images, so that it describes exactly what they install.
add_architecture() {
	local name=holdfast_${version}_linux_$1 program
	dpkg-deb --extract "$out/holdfast_${version}_$1.deb" "$work/$name"
	rm -r "$work/$name/usr/share/lintian"
	pack_tar "$work" "$name" >"$out/$name.tar.gz"

	dpkg-deb --extract "$out/holdfast-aws_${version}_$1.deb" "$work/$name"
	tar -xOf "$work/holdfast-csi_$1.tar" --wildcards '*.tar.gz' | tar -xz -C "$work/$name"
	for program in holdfast holdfast-aws holdfast-csi; do
		sbom "$work/$name/usr/bin/$program" >"$out/${program}_${version}_$1.cdx.json"
	done
	for program in holdfast holdfast-csi; do
		mv "$work/${program}_$1.tar" "$out/${program}_${version}_$1.image.tar"
	done
	for program in holdfast holdfast-aws; do
		cp "$work/$name/usr/share/doc/$program/licenses.txt" "$out/${program}_$version.licenses.txt"
	done
	cp "$work/$name/licenses.txt" "$out/holdfast-csi_$version.licenses.txt"
}

# sbom PROGRAM prints a CycloneDX document. It adds the web page's libraries, which Go does not know
# of, and omits the tool's own checksums, which depend on the machine that built it.
sbom() {
	local web=""
	[ "${1##*/}" != holdfast ] || web=$(sed -nE 's/^\| `.*` \| ([a-z-]+) ([0-9.]+) \|.*/\1@\2/p' internal/admin/web/README.md)
	go run "github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@$cyclonedx" bin -json -std -noserial -notimestamp -version "v$version" "$1" |
		jq --arg web "$web" 'del(.metadata.tools[].hashes) | .components += [$web | split("\n")[] |
			{type: "library", name: split("@")[0], version: split("@")[1], purl: "pkg:npm/\(.)"}]'
}

# chart packages the Helm chart. HOLDFAST_REGISTRY becomes its default registry.
chart() {
	cp -r deploy/helm/holdfast "$work/chart"
	cp LICENSE "$work/chart"
	[ -z "${HOLDFAST_REGISTRY:-}" ] || sed -i "s|^  registry: .*|  registry: \"$HOLDFAST_REGISTRY\"|" "$work/chart/values.yaml"
	find "$work/chart" -exec touch --date "@$SOURCE_DATE_EPOCH" {} +
	helm package --version "$version" --app-version "$version" --destination "$out" "$work/chart"
}

# index_and_sign turns the current directory into the two repositories, and signs everything.
index_and_sign() {
	gpg --armor --export --export-options export-minimal "$key" >holdfast.asc

	rpmsign --addsign --define "__gpg $(command -v gpg)" --define "_gpg_name $key" --define "_gpg_digest_algo sha256" \
		--define "_gpg_sign_cmd_extra_args --quiet --faked-system-time $signed!" ./*.rpm >/dev/null
	touch --date "@$SOURCE_DATE_EPOCH" ./*.rpm # the index records their times
	createrepo_c --quiet --no-database --general-compress-type gz --revision "$SOURCE_DATE_EPOCH" --set-timestamp-to-revision .
	sign --detach-sign repodata/repomd.xml
	pack_tar . repodata >repodata.tar.gz

	apt-ftparchive packages . | sed 's|^Filename: \./|Filename: |' >"$work/Packages"
	apt-sortpkgs "$work/Packages" >Packages
	apt-ftparchive -o APT::FTPArchive::Release::Origin=Holdfast -o APT::FTPArchive::Release::Label=Holdfast \
		-o APT::FTPArchive::Release::Architectures="${architectures[*]}" \
		-o APT::FTPArchive::Release::Date="$(date -R --date "@$SOURCE_DATE_EPOCH")" release . | sign --clearsign >"$work/InRelease"
	mv "$work/InRelease" .

	find . -maxdepth 1 -type f -printf '%P\n' | sort | xargs sha256sum >"$work/SHA256SUMS"
	mv "$work/SHA256SUMS" .
	sign --detach-sign SHA256SUMS
}
