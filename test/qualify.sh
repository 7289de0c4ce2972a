# The release qualification. `./dev qualify` reads this file.

record=docs/design/qualification.md

# The parts, with the most likely to fail first. Those of test-long follow.
qualification="simulator life endurance standard power-cuts fuzz speed $parts"

run_qualification_part() {
	case $1 in
	standard) .ci/run | awk '{ print } /^note: left out/ { partial = 1 } END { exit partial }' ;;
	endurance) ./dev setup faults && ./dev lab 'TestEndurance$' -chaos 1h -timeout 2h ;;
	power-cuts) ./dev setup scale && cut_power ;;
	simulator) go run -tags invariants ./test/sim/cmd/swarm -duration 1h ;;
	life) ./dev life 2000 ;;
	fuzz) ./dev fuzz ;;
	speed) compare_speed ;;
	*) ./dev test-long "$1" ;;
	esac
}

# cut_power runs the power cuts on ext4 and XFS side by side, each in a mount namespace of its own.
# Otherwise any guest that another test starts would inherit the mounts of the nodes' disks, and
# keep them from being remounted after a cut.
cut_power() {
	local kind job jobs=() status=0
	for kind in ext4 xfs; do
		HOLDFAST_FILESYSTEMS=$kind unshare --mount ./dev lab 'TestPowerCuts$' -rounds 100 -timeout 3h &
		jobs+=($!)
	done
	for job in "${jobs[@]}"; do wait "$job" || status=1; done
	return $status
}

# compare_speed fails if a workload is clearly slower than with the previous release. The two
# builds take turns, so the machine's speed cancels out, but other programs should leave it alone.
# Rates that the CPUs limit vary more than those that the disks limit, so they get more rounds. On a
# shared machine, three rounds of untar gave a ratio of 0.87, and eleven shorter ones gave 1.11.
compare_speed() {
	local previous status=0
	previous=$(sed -n 's/.*Release[0-9]* = "\(.*\)"/\1/p' test/compat/releases.go | tail -1)
	local against=(-against "$previous" -servers holdfast)

	./dev bench "${against[@]}" -at-least 0.9 -profiles stretched -duration 20s -rounds 5 || status=1
	./dev bench "${against[@]}" -at-least 0.9 -profiles gigabit -duration 4s -rounds 11 || status=1
	./dev bench "${against[@]}" -at-least 0.85 -queue -cpu 40 -rounds 11 || status=1
	./dev bench "${against[@]}" -failover -rounds 1 || status=1
	return $status
}

# extent PART LOG prints how much a run has covered.
extent() {
	case $1 in
	endurance | power-cuts) sed -n 's/.*in all: //p' "$2" | paste -sd, | sed 's/,\([^ ]\)/, \1/g' ;;
	simulator) sed -n 's/^\([0-9]* seeds\) in .*, \([0-9.]* simulated hours\), \([0-9]* calls\).*/\1, \2, \3/p' "$2" | tail -1 ;;
	life) echo "$((5 * $(grep -c '^seeds .*: ok$' "$2"))) histories" ;;
	fuzz) echo "$(grep -c '^== ' "$2") targets for 20 s each" ;;
	speed) echo "$(sed -n '/^| ratio of the rates /,/^$/p' "$2" | grep -c '^| [a-z0-9-]*, ') workloads" ;;
	standard | long | race | aws) echo "$(grep -c '^ok ' "$2") packages" ;;
	*) echo "$(grep -c '^--- PASS' "$2") tests" ;;
	esac
}

# product prints the ID of the code that goes into a release. It leaves out tests and the manual, so
# that the record itself can be committed.
product() {
	{
		git ls-files -z -c -o --exclude-standard -- client cloud cmd csi deploy examples internal packaging go.mod go.sum \
			':!*_test.go' ':!*/testdata/*' ':!*DESIGN.md' ':!*README.md' | LC_ALL=C sort -z | xargs -0 sha256sum
		grep -v '^const Release = ' holdfast.go # so that a release candidate's results count for the release
		sed -nE '/^GOFLAGS=/p; /^(build|manual|licenses|package|image|changelog|pack)\(\) /,/^[})]$/p' dev
	} | sha256sum | cut -c-8
}

# row PART prints a part's line in the record, if it counts for the given code.
row() { grep "^| $1 | $2 |" $record || true; }

# note PART CODE RESULT MINUTES EXTENT COMMIT records a run. Parts may run at the same time.
note() (
	flock 9
	local passed failed
	read -r passed failed < <(grep "^| $1 |" $record | awk -F' [|] ' '{ print $6, $7 }') || true
	[ "$3" = passed ] && passed=$((${passed:-0} + 1)) || failed=$((${failed:-0} + 1))
	local line="| $1 | $2 | $2 at $6 | $(date -u +%F) | $3 | ${passed:-0} | ${failed:-0} | $4 | $5 |"
	grep -q "^| $1 |" $record || { echo "add a line for $1 to $record" >&2; exit 1; }
	sed -i "s#^| $1 |.*#$line#" $record
) 9<dev

# keep CODE REASON PART... lets the results of earlier code count for this code. The record still
# shows the code that each part ran on, and gets a line with the reason.
keep() (
	flock 9
	local code=$1 reason=${2:-} part
	[[ $# -gt 2 && $reason == *" "* ]] || misuse "after -keep, say in a sentence why the fix cannot affect the parts, and name them"
	for part in "${@:3}"; do
		grep -q "^| $part | [0-9a-f]* | .* | passed | " $record || misuse "$part has not passed, so there is no result to keep"
	done

	for part in "${@:3}"; do
		sed -i -E "s/^\| $part \| [0-9a-f]+ /| $part | $code /" $record
	done
	echo "- For code $code, the results of $(sed 's/ /, /g' <<<"${*:3}") were kept. $reason" >>$record
) 9<dev

qualify() {
	local code commit part missing="" log began result
	code=$(product)
	if [ "${1:-}" = -keep ]; then
		keep "$code" "${@:2}"
		return
	fi

	for part in $qualification; do
		[[ $(row "$part" "$code") == *" | passed | "* ]] || missing+=" $part"
	done
	if [ "${1:-}" = -list ] || [ -z "$*$missing" ]; then
		[ -z "$missing" ] || { echo "code $code has not passed:$missing" >&2; return 1; }
		echo "code $code has passed all parts"
		return
	fi
	for part; do [[ " $qualification " == *" $part "* ]] || misuse "no part is named $part; the parts are: $qualification"; done
	[ "$(id -u)" = 0 ] || misuse "the qualification needs root"
	unset LAB_HOLDFAST LAB_PREVIOUS HOLDFAST_SEED # they would select other binaries, or old seeds
	GOTOOLCHAIN=$(sed -n 's/^toolchain //p' go.mod) && export GOTOOLCHAIN # the compiler is part of the code
	mkdir -p dist/qualification
	local failed=""
	for part in ${*:-$missing}; do
		log=dist/qualification/$part-$(date -u +%Y%m%dT%H%M%S).log began=$SECONDS result=passed
		commit=$(git rev-parse --short=8 HEAD)
		echo "== $part, after $((SECONDS / 60)) minutes; the log is $log"
		run_qualification_part "$part" >"$log" 2>&1 </dev/null || { result=FAILED failed+=" $part"; }
		[ "$(product)" = "$code" ] || { echo "the code has changed during $part, so the run does not count" >&2; return 1; }
		note "$part" "$code" $result $(((SECONDS - began + 59) / 60)) "$(extent "$part" "$log")" "$commit"
		row "$part" "$code"
	done
	[ -z "$failed" ] || { echo "== FAILED:$failed" >&2; return 1; }
}
