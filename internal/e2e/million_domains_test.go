//go:build lab

package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"authd/zone/zonetest"
)

// millionDomains is the number of domains in [TestMillionDomainCluster] unless AUTHD_LAB_DOMAINS is
// set. Three in ten are delegated.
const millionDomains = 1_000_000

// TestMillionDomainCluster measures the production binary with a million domains: startup, memory,
// installing a snapshot on an empty follower, snapshots during writes, startup with a long log
// tail, backup and restore. It prints a table of the results.
//
//	go test -tags lab -run MillionDomainCluster -timeout 40m -v ./internal/e2e
func TestMillionDomainCluster(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	b := &scaleBench{cluster: l.startAuthdDev(l.buildAuthd("")), fakeKeygenBinary: l.buildAuthd("lab")}
	b.generatedDataDir = filepath.Join(l.dir, "million")
	b.authdDevProcess.SignalAndWait(syscall.SIGTERM)
	b.writeDomainSnapshots()

	b.addRow("first right answer, cold page cache", "10 s", b.startNodeAndReport(1))
	b.processByNode[1].SignalAndWait(syscall.SIGKILL)
	b.addRow("first right answer, warm", "10 s", b.startNodeAndReport(1))
	b.startNode(2)
	time.Sleep(30 * time.Second) // reach a steady state
	steady := b.memoryKiB(1, "VmRSS")
	b.addRow("VmRSS, steady", "3 GiB", formatGiB(steady))
	before := b.cpuTime(1)
	time.Sleep(30 * time.Second)
	b.addRow("CPU at rest, of a core, everything included", "2 % for the collector",
		fmt.Sprintf("%.1f %%", (b.cpuTime(1)-before).Seconds()/30*100))

	b.addRow("install to an empty follower: exec to its first right answer", "60 s", b.startNode(3).String())
	b.addRow("VmHWM of the follower by then", formatGiB(steady*21/10), formatGiB(b.memoryKiB(3, "VmHWM")))

	b.measureSnapshotUnderWrites()
	b.measureLogReplay()
	b.measureRestoreUnderWrites()
	t.Logf("%d domains, three keys each\n\n| What | Aim | Measured |\n|---|---|---|\n%s",
		b.numDomains, b.resultsTable.String())
}

// A scaleBench measures a cluster with many domains and collects the results in a Markdown table.
type scaleBench struct {
	*cluster
	fakeKeygenBinary string // generates keys at almost no cost
	pool             string // pool of the generated domains
	generatedDataDir string // output directory of bench/data
	numDomains       int
	queryNames       []string // names that have a DKIM record
	domainIDs        []string // domains to which the generated names belong
	processByNode    map[int]*zonetest.Process
	procDirs         map[*zonetest.Process]string // cached directory of each process in /proc
	resultsTable     strings.Builder
}

func (b *scaleBench) addRow(metric, target, got string) {
	fmt.Fprintf(&b.resultsTable, "| %s | %s | %s |\n", metric, target, got)
	b.Logf("%s: %s (aim %s)", metric, got, target)
}

func formatGiB(kib int) string { return fmt.Sprintf("%.2f GiB", float64(kib)/(1<<20)) }

// writeDomainSnapshots writes a snapshot with all domains for nodes 1 and 2. Node 3 keeps a state
// without them.
func (b *scaleBench) writeDomainSnapshots() {
	b.Helper()
	b.numDomains = millionDomains
	b.processByNode = map[int]*zonetest.Process{}
	b.procDirs = map[*zonetest.Process]string{}
	if n, err := strconv.Atoi(os.Getenv("AUTHD_LAB_DOMAINS")); err == nil {
		b.numDomains = n
	}
	if err := os.MkdirAll(b.generatedDataDir, 0o700); err != nil {
		b.Fatal(err)
	}
	data := filepath.Join(b.generatedDataDir, "bench-data")
	build := exec.Command("go", "build", "-buildvcs=false", "-tags", "lab", "-o", data, "authd/bench/data")
	if text, err := build.CombinedOutput(); err != nil {
		b.Fatalf("building bench/data: %v\n%s", err, text)
	}
	fill := exec.Command(data, "-bare", "-behind", "node-3", "-dir", b.generatedDataDir, "-cluster", b.dir,
		"-n", strconv.Itoa(b.numDomains*7/10), "-m", strconv.Itoa(b.numDomains*3/10))
	if text, err := fill.CombinedOutput(); err != nil {
		b.Fatalf("generating domains: %v\n%s", err, text)
	}
	text, err := os.ReadFile(filepath.Join(b.generatedDataDir, "names"))
	if err != nil {
		b.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		name, id, _ := strings.Cut(strings.TrimSpace(line), " ")
		b.queryNames = append(b.queryNames, name)
		b.domainIDs = append(b.domainIDs, id)
	}
}

// startNode starts node i and returns the time from exec to its first answer, which must be
// correct.
func (b *scaleBench) startNode(i int) time.Duration { return b.startNodeWithBinary(b.binary, i) }

// startNodeAndReport starts node i and formats its startup time for the table. It adds the CPU time
// of the node and its peers, which distinguishes a slow node from a busy machine.
func (b *scaleBench) startNodeAndReport(i int) string {
	b.Helper()
	before := b.peersCPUTime(i)
	took := b.startNode(i)
	return fmt.Sprintf("%s, %s of CPU time; peers %s", took, b.cpuTime(i), b.peersCPUTime(i)-before)
}

// peersCPUTime returns the total CPU time of the running nodes other than i.
func (b *scaleBench) peersCPUTime(i int) (sum time.Duration) {
	b.Helper()
	for peer, p := range b.processByNode {
		if peer != i && p.IsRunning() {
			sum += b.cpuTime(peer)
		}
	}
	return sum
}

func (b *scaleBench) startNodeWithBinary(binary string, i int) time.Duration {
	b.Helper()
	b.evictSnapshotsFromPageCache(i)
	start := time.Now()
	b.processByNode[i] = b.lab.startProcess(fmt.Sprintf("node-%d", i),
		exec.Command(binary, "serve", "--config", filepath.Join(b.dir, fmt.Sprintf("node-%d.toml", i))))
	client := dns.Client{Timeout: 100 * time.Millisecond}
	for n := 0; time.Since(start) < 10*time.Minute; n++ {
		if !b.processByNode[i].IsRunning() {
			b.Fatalf("node %d exited: %v", i, b.processByNode[i].Err)
		}
		q := new(dns.Msg).SetQuestion(b.queryNames[n%len(b.queryNames)], dns.TypeTXT)
		r, _, err := client.Exchange(q, b.dnsAddr(i))
		if err != nil {
			time.Sleep(10 * time.Millisecond)
			continue
		}
		if r.Rcode != dns.RcodeSuccess || len(r.Answer) != 1 {
			b.Fatalf("node %d answered %s with\n%s\nwant NOERROR and one record", i, q.Question[0].Name, r)
		}
		return time.Since(start).Round(10 * time.Millisecond)
	}
	b.Fatalf("node %d did not answer within 10 minutes", i)
	return 0
}

// evictSnapshotsFromPageCache evicts the snapshots of node i from the page cache, if the node has
// not been started yet.
func (b *scaleBench) evictSnapshotsFromPageCache(i int) {
	b.Helper()
	files, err := filepath.Glob(filepath.Join(b.dir, fmt.Sprintf("node-%d", i), "snapshots", "*", "state.bin"))
	if err != nil {
		b.Fatal(err)
	}
	for _, path := range files {
		f, err := os.Open(path)
		if err != nil {
			b.Fatal(err)
		}
		if b.processByNode[i] == nil { // later starts use a warm cache
			err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
		}
		f.Close()
		if err != nil {
			b.Fatal(err)
		}
	}
}

// readProcFile reads a file from the /proc directory of node i. The lab has its own PID namespace
// but sees the host's /proc, so the directory has to be searched for. The search takes milliseconds
// and would distort measurements, so its result is cached.
func (b *scaleBench) readProcFile(i int, file string) string {
	b.Helper()
	if b.procDirs[b.processByNode[i]] == "" {
		b.procDirs[b.processByNode[i]] = b.findProcDir("serve", "--config",
			filepath.Join(b.dir, fmt.Sprintf("node-%d.toml", i)))
	}
	text, err := os.ReadFile(filepath.Join(b.procDirs[b.processByNode[i]], file))
	if err != nil {
		b.Fatal(err)
	}
	return string(text)
}

// findProcDir returns the /proc directory of the process with the given arguments.
func (b *scaleBench) findProcDir(args ...string) string {
	b.Helper()
	cmdlines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		b.Fatal(err)
	}
	want := "\x00" + strings.Join(args, "\x00") + "\x00"
	for _, path := range cmdlines {
		if text, err := os.ReadFile(path); err == nil && strings.Contains(string(text), want) {
			return filepath.Dir(path)
		}
	}
	b.Fatalf("no process has the arguments %q", args)
	return ""
}

// memoryKiB returns a field of /proc/PID/status for node i, such as VmRSS.
func (b *scaleBench) memoryKiB(i int, field string) int {
	b.Helper()
	text := b.readProcFile(i, "status")
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, field+":"); ok {
			n, err := strconv.Atoi(strings.Fields(rest)[0])
			if err != nil {
				b.Fatal(err)
			}
			return n
		}
	}
	b.Fatalf("process status has no field %s", field)
	return 0
}

// cpuTime returns the user and system CPU time that node i has used.
func (b *scaleBench) cpuTime(i int) time.Duration {
	b.Helper()
	_, rest, _ := strings.Cut(b.readProcFile(i, "stat"), ") ")
	fields := strings.Fields(rest)
	user, err1 := strconv.Atoi(fields[11])
	system, err2 := strconv.Atoi(fields[12])
	if err1 != nil || err2 != nil {
		b.Fatalf("parsing utime and stime: %v, %v", err1, err2)
	}
	return time.Duration(user+system) * time.Second / 100
}
