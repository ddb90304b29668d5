package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/cmdenv"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader"
	"authd/internal/leader/checks"
	"authd/internal/leader/nameservers"
	"authd/internal/leader/webhook"
	"authd/internal/mail/dmarc/inbox"
	"authd/internal/node/buildinfo"
	"authd/keys"
	"authd/zone"
	"authd/zone/transfer"
)

// ServeCmd implements "authd serve", which runs one node.
type ServeCmd struct {
	Config string `required:"" type:"path" placeholder:"FILE" help:"Path of the node's configuration file."`
	Check  bool   `help:"Validate the configuration and the files that it references, check that this release can read the node's data, and exit."`
	// StaleOK is meant for the last surviving node, if its disk is damaged.
	StaleOK bool `help:"Serve DNS even if the disk has lost changes. Use this only if no other node remains."`
	// StopOnEOF is used by authd dev.
	StopOnEOF bool `hidden:"" help:"Stop when standard input is closed."`
}

func (ServeCmd) Help() string {
	return `The node serves DNS as soon as it has caught up with the other nodes, or immediately if none is
reachable. It does not need a leader. Only a new node, or one whose disk has lost changes, must wait
for data from the others. Until it serves DNS, the API's /ready endpoint reports the reason.

On a machine that is not a node yet, the command waits for "authd init" or "authd join".

On SIGTERM or SIGINT, the node transfers leadership, finishes requests in progress, and stops. It
ignores SIGHUP: restart it to apply a new configuration or release. Run it under a supervisor that
starts it again whenever it exits.

Examples:

    authd serve --config /etc/authd-dns/authd.toml
    authd serve --config authd-dev/node-2.toml
    authd serve --check --config /etc/authd-dns/authd.toml
`
}

// Timeouts for starting and stopping.
const (
	defaultCatchUpTimeout = 10 * time.Second // default of dns.catch_up_timeout
	// maxCatchUpStallsWithLeader is how many catch-up timeouts may pass without progress while the
	// node has a leader. Without a leader it gives up after one.
	maxCatchUpStallsWithLeader = 30
	leadershipTransferTimeout  = 2 * time.Second
	drainTimeout               = 5 * time.Second  // for running requests and TCP exchanges
	storeCloseTimeout          = 10 * time.Second // for closing the stores
	dnsListenRetryInterval     = time.Second
	configRetryInterval        = 10 * time.Second
)

// Run runs the node until it is stopped. With --check it only validates the configuration.
func (c *ServeCmd) Run(env *cmdenv.Env) error {
	if c.Check {
		return c.runCheck(env)
	}
	signal.Ignore(syscall.SIGHUP)
	logQueue := env.QueueStderr()
	if c.StopOnEOF {
		env.Ctx = cancelOnEOF(env.Ctx, env.Stdin)
	}
	if !awaitInstallation(env, c.Config) {
		return nil
	}
	config, err := loadStartConfig(c.Config)
	if err != nil {
		return err
	}
	if err := requireLinux(); err != nil && !config.Demo.Enabled {
		return err
	}
	now, err := newClock()
	if err != nil {
		return err
	}
	logger, err := config.Log.newLogger(logQueue)
	if err != nil {
		return err
	}
	logger = logger.With("node", config.ID)
	if buildinfo.IsOlderThanToolchain(runtime.Version()) {
		logger.Warn("an old Go built this program, so a client of the API may be able to crash the node; "+
			"install the current Go, and build it with: make release", "go", runtime.Version(), "want", buildinfo.Toolchain)
	}
	if err := HardenProcess(); err != nil {
		return err
	}
	p := &process{
		config:                 config,
		now:                    now,
		numCPUs:                raiseGOMAXPROCS(),
		logger:                 logger,
		logQueue:               logQueue,
		mayServeIncompleteData: c.StaleOK,
		exitErr:                make(chan error, 2),
		hadDataAtStartup:       cluster.HasData(config.DataDir),
	}
	return p.run(env.Ctx)
}

// cancelOnEOF returns a copy of ctx that is canceled when pipe is closed. authd dev holds the other
// end of its nodes' standard input, so they stop even if it is killed.
func cancelOnEOF(ctx context.Context, pipe io.Reader) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		_, _ = io.Copy(io.Discard, pipe) // treat an error like EOF
		cancel()
	}()
	return ctx
}

// A process is a running node. Its fields are in the order in which start opens them.
type process struct {
	config                 startConfig
	now                    func() time.Time // the wall clock; a lab build may scale it
	numCPUs                int              // number of processors that the node may use
	logger                 *slog.Logger
	logQueue               *cmdenv.LogQueue // the output of logger
	mayServeIncompleteData bool
	cancelTasks            context.CancelFunc // stops the goroutines in tasks

	// hadDataAtStartup is set if the node had data at startup. It then serves DNS even if other
	// components fail.
	hadDataAtStartup bool
	// problems maps each component to the error that keeps it from working as configured, or to nil.
	problems sync.Map

	nonFatalFileErrs []error          // errors in files that are not needed to serve DNS
	kekFileErr       error            // why the KEK file could not be opened at startup
	kekCommandStore  *commandKEKStore // nil if the keys are in a file
	prober           *dnsprobe.Prober // queries customers' name servers

	keyGenerator       *keys.Generator // nil in a lab build
	dataDirLock        *os.File
	node               *cluster.Node
	leader             *leader.Leader
	webhooks           *events.Webhooks
	api                *listen.Server
	pagesServer        *listen.Server // nil if not configured
	publicCert         *publicCertCache
	dmarcInbox         *inbox.Server // nil if not configured
	zoneTransferSource *zoneTransferSource
	dns                atomic.Pointer[zone.Server] // nil until its listeners are open
	stopQueryLog       func()                      // nil if not configured
	tasks              sync.WaitGroup              // background goroutines, such as tuneGC

	dnsListenFailure atomic.Pointer[string] // why the last attempt to open the DNS listeners failed
	hasHTTPSPort     atomic.Bool            // the node listens on port 443
	httpsListenErr   atomic.Pointer[error]  // why it could not open that port
	removalReason    atomic.Pointer[string] // non-nil while the node is removed from the cluster
	exitErr          chan error             // receives an error that requires a restart by the supervisor
}

// run starts the node, serves until ctx is done, and stops it.
func (p *process) run(ctx context.Context) error {
	taskCtx, cancelTasks := context.WithCancel(ctx)
	defer cancelTasks()
	p.cancelTasks = cancelTasks
	err := p.start(taskCtx)
	if err == nil {
		p.logger.Info("ready", "dns", p.config.DNS.Listen, "api", p.config.API.Listen)
		p.notifySystemd("READY=1")
		p.tasks.Go(func() { p.watchRemoval(taskCtx) })
		p.tasks.Go(func() { p.watchFence(taskCtx) })
		if p.config.loadErr == nil {
			p.applyOrRetry(taskCtx, "copy", p.config.saveAsLastGood)
		}
		select {
		case err = <-p.exitErr:
		case <-ctx.Done():
			p.logger.Info("stopping")
			p.notifySystemd("STOPPING=1")
		}
	} else if ctx.Err() != nil {
		p.logger.Info("stopped before it was ready", "error", err)
		err = nil
	}
	return errors.Join(err, p.stop())
}

// start loads the state from this node's disk, then starts Raft and the API. It starts DNS last,
// once the node has caught up with its peers. Until then the API reports what the node is waiting
// for.
func (p *process) start(ctx context.Context) error {
	p.tasks.Go(func() { tuneGC(ctx, func() bool { return p.dns.Load() == nil }) })
	keks, source, err := p.prepare()
	if err != nil {
		return err
	}
	if p.kekCommandStore != nil {
		p.tasks.Go(func() { p.kekCommandStore.keepFresh(ctx, p.logger) })
	}
	if p.dataDirLock, err = lockDataDir(p.config.DataDir); err != nil {
		return err
	}
	if err := p.writePIDFile(); err != nil {
		p.logger.Error("cannot record the node's PID", "error", err) // it must serve even on a full disk
	}
	p.awaitKEKCommand(ctx)
	if p.node, err = p.openNode(keks, source); err != nil {
		return err // already names the node and the operation
	}
	// The node has a store now, and must not start again if it loses that.
	if err := os.RemoveAll(filepath.Join(p.config.DataDir, joinedFile)); err != nil {
		return err
	}
	protectKEKsInUse(keks, p.node.State)
	sender := webhook.New(p.config.withDemoNetworks(p.config.Webhooks.AllowedPrivateNetworks), p.now)
	p.webhooks = apiserver.NewWebhooks(sender, p.node.Keyring.DerivedKey, p.now)
	p.zoneTransferSource = &zoneTransferSource{
		node:     p.node,
		logger:   p.logger,
		keys:     map[string]cachedTSIGKey{},
		unsigned: map[string]bool{},
	}
	p.publicCert = &publicCertCache{node: p.node, logger: p.logger}
	p.leader = leader.New(leader.Config{
		Node:         p.node,
		Serving:      p.node.ServingNodes,
		MemberStatus: p.node.Members.Status,
		Keyring:      p.node.Keyring,
		KEKs:         keks,
		Logger:       p.logger,
		Now:          p.node.Now,
		Random:       rand.Reader,
		Webhooks:     webhook.Config{Deliver: p.webhooks.Deliver},
		Checks:       checks.Config{Prober: p.prober, ProbeResolvers: p.prober.ProbeResolvers},
		NameServers: nameservers.Config{
			QueryParentZone: p.prober.CheckDelegation,
			QueryZoneHost:   p.prober.QueryZoneHost,
			IsHiddenByNAT:   p.config.isHiddenByNAT,
			QueryDS:         p.prober.ValidDSRecords,
			SendNotify:      p.zoneTransferSource.sendNotify,
			QuerySerial:     p.zoneTransferSource.querySerial,
		},
		ObtainCertificate: p.obtainCertificate,
		WallClock:         p.now,
	})
	if err := p.node.Start(); err != nil {
		return err
	}
	p.node.WatchStaleness()
	if err := p.startAPI(ctx); err != nil {
		return err
	}
	if err := p.catchUp(ctx); err != nil {
		return err
	}
	if err := p.checkDemoIsLocal(); err != nil {
		return err
	}
	return p.startDNS(ctx)
}

// checkDemoIsLocal returns an error if the replicated data come from authd dev, which does not
// verify domains, and other machines can reach the node. Lab builds may switch verification off
// anywhere.
func (p *process) checkDemoIsLocal() error {
	addr, isPublic := p.config.firstNonLoopbackAddr()
	if !isPublic || isLabBuild || !p.node.State().Settings().VerificationDisabled {
		return nil
	}
	return fmt.Errorf("listen on %s: the data in %s comes from authd dev, which does not verify domains: "+
		"listen on loopback, or create a production cluster with authd init",
		addr, p.config.DataDir)
}

// startDNS opens the DNS listeners. It retries until it has all of them, or ctx is done.
func (p *process) startDNS(ctx context.Context) error {
	transfers := transfer.New(transfer.Config{
		Source:   p.zoneTransferSource,
		OnReject: p.zoneTransferSource.logRefusal,
	})
	config := zone.ServerConfig{
		Listen:      p.config.DNS.Listen.addrPorts(),
		Processors:  p.numCPUs,
		Workers:     p.config.DNS.Workers,
		Index:       p.node.ZoneIndex(),
		NSID:        cmp.Or(p.config.DNS.NSID, p.config.ID),
		Logger:      p.logger,
		RateLimit:   zone.RateLimit(p.config.DNS.RateLimit),
		TSIGHandler: transfers,
		LogQueries:  p.config.DNS.QueryLogSize > 0,
	}
	var dns *zone.Server
	var err error
	for {
		if err := p.node.CheckReleaseCompatible(); err != nil {
			return err
		}
		if dns, err = zone.Listen(config); err == nil {
			break
		}
		if last := p.dnsListenFailure.Swap(new(err.Error())); last == nil || *last != err.Error() {
			p.logger.Error("cannot open all DNS addresses, so this node answers on none; retrying", "error", err)
		}
		if !sleep(ctx, dnsListenRetryInterval) {
			return err
		}
	}
	p.syncDNSCookieSecrets(ctx, dns)
	if config.LogQueries {
		p.stopQueryLog = p.startQueryLog(dns)
	}
	p.dns.Store(dns)
	p.node.ServingNodes.SetDNSAddresses(p.config.propagationCheckAddresses(dns.Addresses()[0]))
	p.node.ServingNodes.SetListening(true)
	// Release the garbage from loading now, because tuneGC waits until the node is idle.
	p.tasks.Go(debug.FreeOSMemory)
	return nil
}

func (p *process) openNode(keks keys.KEKStore, source keys.PairSource) (*cluster.Node, error) {
	return cluster.Open(cluster.Config{
		ID:               p.config.ID,
		DataDir:          p.config.DataDir,
		DiskReserveBytes: uint64(p.config.MinFreeDisk),
		ConfigProblems:   p.describeConfigProblems,
		Bind:             p.config.Peer.Listen,
		Advertise:        p.config.Peer.Advertise,
		PromoteQuickly:   isLabBuild || p.config.Demo.Enabled,
		CAFile:           p.config.Peer.EncryptedCAFile,
		Hosts:            p.config.certificateHosts(),
		APIURL:           p.config.apiURL(),
		KEKs:             keks,
		ReadKEKFile:      p.kekFileForJoiningNode,
		KeySource:        source,
		Logger:           p.logger,
		Now:              p.now,
		TrustWallClock:   labSkipsTime() || p.config.Demo.DNS.IsValid(),
		Random:           rand.Reader,
		Release:          buildinfo.Release(),
		LastBackup:       lastBackupMarker{p.config.DataDir}.LastBackup,
		BackupJobs:       lastBackupMarker{p.config.DataDir}.BackupJobs,
		IsLocalAddress:   isLocal,
	})
}

// catchUp waits until this node may answer DNS.
//
// If the disk has lost changes that the node had already served, it waits without limit to get them
// back. It then tries to reach its peers' index. If no data arrives for a while, it gives up,
// because old answers are better than none. It waits longer while it has a leader.
func (p *process) catchUp(ctx context.Context) error {
	p.logger.Info("querying peers for their applied index", "applied_index", p.node.State().Index())
	peerIndex, err := p.queryCatchUpIndex(ctx)
	if err != nil {
		return err
	}
	if err := p.node.CheckReleaseCompatible(); err != nil {
		return err
	}
	// Peers may have reported that the cluster was recovered without this node, which must then not
	// answer.
	if err := cluster.CheckSuperseded(p.config.DataDir); err != nil {
		return err
	}
	if minIndex := p.node.MinServingIndex(); !p.mayServeIncompleteData && p.node.State().Index() < minIndex {
		p.logger.Warn("disk has lost changes that were already served; waiting for the cluster",
			"applied_index", p.node.State().Index(), "required_index", minIndex)
		if err := p.node.WaitApplied(ctx, minIndex); err != nil {
			return err
		}
	}
	timeout := cmp.Or(time.Duration(p.config.DNS.CatchUpTimeout), defaultCatchUpTimeout)
	idleTimeouts := 0
	for before, _ := p.node.CatchUpProgress(); ; {
		waitCtx, cancel := context.WithTimeout(ctx, timeout)
		err := p.node.WaitApplied(waitCtx, peerIndex)
		cancel()
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		// Keep waiting while data arrives, or the node would deny that existing names exist. A
		// leader may take a long time to send a large snapshot.
		progress, busy := p.node.CatchUpProgress()
		idleTimeouts++
		if progress != before || busy {
			idleTimeouts = 0
		}
		isStalledWithoutLeader := idleTimeouts > 0 && p.node.Leader() == ""
		if idleTimeouts >= maxCatchUpStallsWithLeader || isStalledWithoutLeader {
			p.logger.Warn("peers are ahead but send no data; serving the local state", "error", err)
			return nil
		}
		before = progress
	}
}

// stop closes everything that start opened. It first transfers leadership, so that the cluster can
// keep accepting writes. It closes DNS last, because DNS depends on nothing else.
func (p *process) stop() error {
	var errs []error
	if p.node != nil && p.node.Leader() == p.config.ID {
		transferCtx, cancel := context.WithTimeout(context.Background(), leadershipTransferTimeout)
		if err := p.node.Members.TransferLeadership(transferCtx, ""); err != nil {
			p.logger.Info("cannot transfer leadership", "error", err)
		}
		cancel()
	}
	p.cancelTasks()
	p.tasks.Wait()
	if p.dmarcInbox != nil {
		errs = append(errs, p.dmarcInbox.Close())
	}
	for _, server := range []*listen.Server{p.pagesServer, p.api} {
		if server != nil {
			errs = append(errs, withTimeout(drainTimeout, server.Close))
		}
	}
	if p.node != nil {
		p.node.ServingNodes.SetListening(false)
		errs = append(errs, withTimeout(storeCloseTimeout, p.node.Close))
	}
	if dns := p.dns.Load(); dns != nil {
		errs = append(errs, withTimeout(drainTimeout, dns.Close))
		if p.stopQueryLog != nil {
			p.stopQueryLog()
		}
	}
	if p.keyGenerator != nil {
		errs = append(errs, p.keyGenerator.Close())
	}
	if p.dataDirLock != nil {
		// An operator may have started this process as root.
		errs = append(errs, p.removePIDFile(), chownTreeToDirOwner(p.config.DataDir), p.dataDirLock.Close())
	}
	return errors.Join(errs...)
}

// withTimeout calls f with a new context, because the process's own is done while it stops.
func withTimeout(timeout time.Duration, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return f(ctx)
}

// prepare reads the configured files and starts the key generator. It does not modify the data
// directory.
func (p *process) prepare() (keks keys.KEKStore, source keys.PairSource, err error) {
	if err := cluster.CheckDataDir(p.config.DataDir); err != nil {
		return nil, nil, err
	}
	if keks, err = p.readConfiguredFiles(); err != nil {
		return nil, nil, err
	}
	if err := p.config.loadErr; err != nil {
		p.nonFatalFileErrs = append(p.nonFatalFileErrs, fmt.Errorf("the configuration file cannot be applied, "+
			"so this node uses its previous configuration: %w. Fix the file, and restart the node", err))
	}
	if p.kekFileErr != nil {
		// The operator can fix this without a restart. The keyring reports the problem until then.
		p.logger.Error("node is degraded but still serves DNS", "error", p.kekFileErr)
	}
	p.reportConfigProblem("file", errors.Join(p.nonFatalFileErrs...))
	if source, err = p.startKeyGenerator(); err != nil {
		return nil, nil, fmt.Errorf("start key generator: %w", err)
	}
	return keks, source, nil
}

// readConfiguredFiles reads the files that the configuration names, and writes nothing. Customers'
// mail depends on DNS answers, so errors in files that DNS does not need are stored in
// p.kekFileErr and p.nonFatalFileErrs instead of being returned.
func (p *process) readConfiguredFiles() (keks keys.KEKStore, err error) {
	warn := func(err error) { p.nonFatalFileErrs = append(p.nonFatalFileErrs, err) }
	if len(p.config.Keys.KEKCommand) > 0 {
		p.kekCommandStore = newCommandKEKStore(p.config.runKEKCommand)
		keks = p.kekCommandStore
	} else if keks, err = keys.OpenKEKFile(p.config.Keys.KEKFile); err != nil {
		p.kekFileErr = fmt.Errorf("opening keys.kek_file: %w; without it, "+
			"this node cannot receive updates or deliver keys to mail servers", err)
		keks = keys.DeferredKEKFile(p.config.Keys.KEKFile)
	}
	if _, err = cluster.ReadCA(p.config.Peer.EncryptedCAFile); err != nil {
		err = fmt.Errorf("reading peer.encrypted_ca_file: %w", err)
	}
	if err = errors.Join(err, p.config.checkFilePermissions()); err != nil {
		if !p.hadDataAtStartup {
			return nil, err
		}
		warn(err)
	}
	for _, pair := range []struct{ section, cert, key string }{
		{"api", p.config.API.CertFile, p.config.API.KeyFile}, {"web", p.config.Web.CertFile, p.config.Web.KeyFile},
	} {
		if pair.cert == "" {
			continue
		}
		if _, err := listen.LoadKeyPair(pair.cert, pair.key); err != nil {
			warn(fmt.Errorf("reading %s.cert_file and %[1]s.key_file: %w", pair.section, err))
		} else if err := checkSecretFile(pair.section+".key_file", pair.key); err != nil {
			warn(err)
		}
	}
	if err := p.config.Web.OIDC.validate(); err != nil {
		warn(err)
	}
	checks := &p.config.DNSChecks
	p.prober, err = dnsprobe.New(dnsprobe.Config{
		Resolvers:        p.config.resolvers(),
		Timeout:          time.Duration(checks.Timeout),
		QueriesPerSecond: checks.QueriesPerSecond,
		ServerPort:       checks.NameServerPort,
		AllowedNetworks:  p.config.withDemoNetworks(checks.AllowedPrivateNetworks),
		DNSSECTestName:   checks.signedZone(),
		Stub:             demoStubZone(p.config.Demo.DNS),
	})
	if err != nil {
		return nil, fmt.Errorf("configure DNS checks: %w", err)
	}
	return keks, nil
}

// KeyGeneratorProcessCmd is the hidden command that runs the key generator process. Only "authd
// serve" starts it.
type KeyGeneratorProcessCmd struct{}

// Run generates key pairs for the parent process.
func (KeyGeneratorProcessCmd) Run(env *cmdenv.Env) error {
	if err := HardenProcess(); err != nil {
		return err
	}
	return keys.RunGeneratorProcess(env.Ctx)
}

// startKeyGenerator returns the source of new key pairs. A lab build uses a fast, insecure source
// instead of the generator.
func (p *process) startKeyGenerator() (keys.PairSource, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if source := newLabKeySource(p.logger); source != nil {
		return source, nil
	}
	p.keyGenerator, err = keys.StartGenerator(keys.GeneratorConfig{
		Command:       []string{program, "generate-keys"},
		BufferedPairs: p.config.Keys.BufferedPairs,
		Logger:        p.logger,
	})
	if err != nil {
		return nil, err
	}
	return p.config.Demo.keySource(p.keyGenerator), nil
}

// dnsCookieSecretPollInterval is how soon a node adopts newly committed DNS cookie secrets. Until
// then it treats cookies that other nodes made with them as invalid, and still answers.
const dnsCookieSecretPollInterval = time.Second

// syncDNSCookieSecrets passes the cluster's DNS cookie secrets to dns, and keeps them up to date in
// the background until ctx is done.
func (p *process) syncDNSCookieSecrets(ctx context.Context, dns *zone.Server) {
	var last zone.CookieSecrets
	update := func() {
		if current := p.node.State().Nodes().CookieSecrets().ForServer(); current != last {
			dns.SetCookieSecrets(current)
			last = current
		}
	}
	update()
	p.tasks.Go(func() {
		for sleep(ctx, dnsCookieSecretPollInterval) {
			update()
		}
	})
}

const (
	freedSpacePollInterval = time.Second
	// maxFullDiskExitDelay spreads the nodes' restarts, because their disks are often freed together.
	maxFullDiskExitDelay = time.Minute
)

var errSpaceFreed = errors.New("the full disk has space again: restart this node to resume replication")

// watchFence watches for this node to be fenced, that is, to leave Raft after a failure. It then
// ends the process in two cases: its release is too old for the cluster's data, or its full disk
// has space again. Any other fenced node answers DNS until an operator restarts it, because a
// read-only disk would prevent the next start, and an undecodable entry would stop every node.
func (p *process) watchFence(ctx context.Context) {
	select {
	case <-p.node.Fenced():
	case <-ctx.Done():
		return
	}
	if err := p.node.CheckReleaseCompatible(); err != nil {
		p.exitErr <- err
		return
	}
	for sleep(ctx, freedSpacePollInterval) {
		if !p.node.CanResumeAfterFullDisk() {
			continue
		}
		var random [1]byte
		rand.Read(random[:])
		delay := maxFullDiskExitDelay / 256 * time.Duration(random[0])
		p.logger.Info("the disk has space again, so this process will exit for a restart", "in", delay)
		if sleep(ctx, delay) && p.node.CanResumeAfterFullDisk() {
			p.exitErr <- errSpaceFreed
			return
		}
	}
}

// sleep waits for d, and reports false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// A node that was removed from the cluster stops answering DNS, because it no longer receives
// changes. Its process keeps running, so that its API can report the reason, until an operator
// stops it or replaces the node.

// nodeRemovalPollInterval is how often a node checks whether it was removed.
const nodeRemovalPollInterval = time.Second

// errStillMember ends the process of a node that closed its DNS listeners because it seemed to be
// removed from the cluster, but has since heard from a leader. The supervisor then starts a new
// process, which serves DNS again.
var errStillMember = errors.New("this node is a member of the cluster again: restart it to resume serving DNS")

// markRemoved logs that the node was removed, and makes its status report reason.
func (p *process) markRemoved(reason string) {
	p.removalReason.Store(&reason)
	p.logger.Error("this node was removed from the cluster and does not serve DNS", "reason", reason)
}

// watchRemoval closes the DNS listeners once the node learns that it was removed from the cluster.
// If a leader contacts the node later, it is a member after all. watchRemoval then ends the
// process, so that its supervisor starts a new one, which serves DNS again.
func (p *process) watchRemoval(ctx context.Context) {
	for sleep(ctx, nodeRemovalPollInterval) {
		if p.removalReason.Load() != nil {
			if p.node.Leader() != "" {
				p.exitErr <- errStillMember
				return
			}
			continue
		}
		err := p.node.CheckMembership()
		if err == nil {
			continue
		}
		p.markRemoved(err.Error())
		p.node.ServingNodes.SetListening(false)
		drainCtx, cancel := context.WithTimeout(ctx, drainTimeout)
		if err := p.dns.Load().Close(drainCtx); err != nil {
			p.logger.Warn("cannot close the DNS listeners", "error", err)
		}
		cancel()
	}
}

// queryCatchUpIndex returns the index that this node must apply to catch up with its peers. If they
// report that the node was removed, it blocks until a leader contacts the node, which shows that it
// is a member again.
func (p *process) queryCatchUpIndex(ctx context.Context) (uint64, error) {
	for {
		index := p.node.QueryCatchUpIndex(ctx)
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if index != cluster.NeverReachedIndex {
			p.removalReason.Store(nil)
			return index, nil
		}
		if p.removalReason.Load() == nil {
			p.markRemoved("the other nodes no longer list it as a member: " +
				"stop it, or replace it with: authd join --replace")
		}
		for p.node.Leader() == "" {
			select {
			case <-time.After(nodeRemovalPollInterval):
			case <-p.node.Fenced():
				return 0, cmp.Or(p.node.CheckReleaseCompatible(),
					errors.New("this process was fenced (stopped applying changes) before it could serve DNS: "+
						"see the node's log"))
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
	}
}
