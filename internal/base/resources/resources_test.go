package resources

import (
	"runtime"
	"testing"
	"testing/fstest"
	"time"
)

const (
	meminfo = "MemTotal:        1024 kB\nMemFree: 1 kB\nMemAvailable:     768 kB\n"
	mountV2 = "30 23 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
)

type files map[string]string

func (f files) sample() Sample {
	root := fstest.MapFS{}
	for name, content := range f {
		root[name] = &fstest.MapFile{Data: []byte(content)}
	}
	return Read(root)
}

func TestRead(t *testing.T) {
	for _, test := range []struct {
		name  string
		files files
		want  Sample
	}{
		{name: "nothing is mounted"},
		{
			name: "no cgroups",
			files: files{
				"proc/meminfo":     meminfo,
				"proc/vmstat":      "pgfault 9\noom_kill 3\n",
				"proc/stat":        "cpu  100 0 100 200 100 0 0 200 50 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n",
				"proc/pressure/io": "some avg10=1.00 total=2000\nfull avg10=0.00 total=1000\n",
			},
			want: Sample{
				Memory:   Memory{Machine: 1 << 20, Used: 256 << 10, OOMKills: 3},
				CPU:      CPU{Total: 7 * time.Second, Idle: 3 * time.Second, Steal: 2 * time.Second},
				Pressure: Pressure{IO: Stall{Some: 2 * time.Millisecond, Full: time.Millisecond}},
			},
		},
		{
			name: "version 2 with lower limits on an ancestor",
			files: files{
				"proc/meminfo":                 meminfo,
				"proc/self/cgroup":             "0::/slice/unit\n",
				"proc/self/mountinfo":          mountV2,
				"proc/pressure/cpu":            "some total=9\n",
				"cg/slice/unit/cpu.pressure":   "some total=1000\n",
				"cg/slice/unit/memory.max":     "9000\n",
				"cg/slice/unit/memory.high":    "max\n",
				"cg/slice/unit/memory.current": "100\n",
				"cg/slice/unit/cpu.max":        "200000 100000\n",
				"cg/slice/unit/cpu.stat":       "nr_periods 7\nnr_throttled 1\nthrottled_usec 1000\n",
				"cg/slice/memory.max":          "max\n",
				"cg/slice/memory.high":         "8000\n",
				"cg/slice/memory.current":      "7000\n",
				"cg/slice/memory.stat":         "inactive_file 1000\nactive_file 1500\nslab_reclaimable 500\n",
				"cg/slice/cpu.max":             "50000 100000\n",
				"cg/slice/cpu.stat":            "nr_periods 9\nnr_throttled 4\nthrottled_usec 2000\n",
			},
			want: Sample{
				Memory:   Memory{Machine: 1 << 20, Max: 9000, High: 8000, Used: 4000},
				CPU:      CPU{Quota: 0.5, Periods: 9, ThrottledPeriods: 4, Throttled: 3 * time.Millisecond},
				Pressure: Pressure{CPU: Stall{Some: time.Millisecond}},
			},
		},
		{
			name: "version 2 in a namespace",
			files: files{
				"proc/self/cgroup":    "0::/\n",
				"proc/self/mountinfo": mountV2,
				"cg/memory.max":       "9000\n",
				"cg/cpu.max":          "max 100000\n",
			},
			want: Sample{Memory: Memory{Max: 9000}},
		},
		{
			name:  "moved out of the namespace",
			files: files{"proc/self/cgroup": "0::/../b\n", "proc/self/mountinfo": mountV2, "cg/memory.max": "9000\n"},
		},
		{
			name: "version 1 in a container with a hidden ancestor",
			files: files{
				"proc/self/cgroup": "5:cpuset:/\n4:memory:/pod/a\\x2db\n3:cpu,cpuacct:/pod/a\n0::/\n",
				"proc/self/mountinfo": mountV2 +
					"1 1 0:1 /pod/a\\134x2db /mem ro - cgroup cgroup rw,memory\n" +
					"2 1 0:1 /pod/a /sibling ro - cgroup cgroup rw,memory\n" +
					"3 1 0:2 /pod/a /cpu ro - cgroup cgroup rw,cpu,cpuacct\n" +
					"4 1 0:3 / /cpuset ro - cgroup cgroup rw,cpuset\n",
				"mem/memory.limit_in_bytes": "9223372036854771712\n",
				"mem/memory.usage_in_bytes": "5000\n",
				"mem/memory.stat":           "hierarchical_memory_limit 9000\ntotal_rss 3000\ntotal_shmem 1000\n",
				"cpu/cpu.cfs_quota_us":      "10000\n",
				"cpu/cpu.cfs_period_us":     "100000\n",
				"cpu/cpu.stat":              "nr_periods 9\nnr_throttled 4\nthrottled_time 1000\n",
			},
			want: Sample{
				Memory: Memory{Max: 9000, Used: 4000},
				CPU:    CPU{Quota: 0.1, Periods: 9, ThrottledPeriods: 4, Throttled: time.Microsecond},
			},
		},
		{
			name: "version 1 without limits",
			files: files{
				"proc/meminfo":             meminfo,
				"proc/self/cgroup":         "4:cpu,memory:/\n",
				"proc/self/mountinfo":      "1 1 0:1 / /cg rw - cgroup cgroup rw,cpu,memory\n",
				"cg/memory.limit_in_bytes": "9223372036854771712\n",
				"cg/cpu.cfs_quota_us":      "-1\n",
				"cg/cpu.cfs_period_us":     "100000\n",
			},
			want: Sample{Memory: Memory{Machine: 1 << 20, Used: 256 << 10}},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := test.files.sample(); got != test.want {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		})
	}
}

func TestReadHeap(t *testing.T) {
	runtime.GC()
	if heap := readHeap(); heap.Collections == 0 || heap.Live == 0 || heap.Goal < heap.Live {
		t.Errorf("got %+v, want a collection, and live bytes within the goal", heap)
	}
}

func FuzzRead(f *testing.F) {
	f.Add("0::/\n", mountV2, "9000")
	f.Fuzz(func(t *testing.T, memberships, mounts, content string) {
		sample := files{
			"proc/meminfo":        meminfo,
			"proc/self/cgroup":    memberships,
			"proc/self/mountinfo": mounts,
			"proc/stat":           content,
			"cg/memory.max":       content,
			"cg/cpu.max":          content,
			"cg/io.pressure":      content,
		}.sample()
		if limit := sample.Memory.Limit(); limit == 0 || limit > 1<<20 {
			t.Errorf("the limit is %d, want 1 to %d", limit, 1<<20)
		}
	})
}

func TestTrafficIsCountedOnce(t *testing.T) {
	const interfaces = `Inter-|   Receive
    lo: 900 0 0 0 0 0 0 0 900 0
  eth0: 10 1 0 0 0 0 0 0 20 1
 bond0: 1 1 0 0 0 0 0 0 2 1
`
	root := fstest.MapFS{"proc/self/net/dev": {Data: []byte(interfaces)}}
	if got := Read(root).Network; got != (Network{Received: 11, Sent: 22}) {
		t.Errorf("in a container: got %+v, want 11 and 22 bytes", got)
	}

	root["sys/class/net/eth0/device"] = &fstest.MapFile{}
	if got := Read(root).Network; got != (Network{Received: 10, Sent: 20}) {
		t.Errorf("with a device: got %+v, want 10 and 20 bytes", got)
	}
}

func TestProcessTicks(t *testing.T) {
	if got := processTicks("7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 30 12 5 5 20"); got != 42 {
		t.Errorf("got %d ticks, want 42", got)
	}
}
