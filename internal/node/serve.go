package node

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"authd/cluster"
	"authd/cluster/auditlog"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/buildinfo"
	"authd/internal/cmdenv"
	"authd/internal/dmarc/inbox"
	"authd/internal/dnsprobe"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
	"authd/zone/transfer"
)

// Serve runs one node.
type ServeCmd struct {
	Config string `required:"" type:"path" placeholder:"FILE" help:"The node's configuration file."`
	Check  bool   `help:"Only check the file, the files that it names, and whether this program can read the node's data."`
	// StaleOK is for the last node that is left, if its disk is damaged.
	StaleOK bool `name:"stale-ok" help:"Answer DNS even if the disk has lost changes. Use it only if no other node is left."`
	// TakeOver is for supervisors; people send SIGHUP.
	TakeOver bool `help:"Take over from the process that runs this node, without losing a query."`
	// AskFD is for authd dev, which keeps track of its children.
	SupervisorFD int `name:"ask-fd" hidden:"" help:"Descriptor on which to ask for a successor."`
}

func (ServeCmd) Help() string {
	return `The node answers DNS as soon as it has the data of the other nodes, or at once if no other node replies. It needs
no leader. Only a new node, and one whose disk has lost changes, wait until they have the data of the others.
Until the node answers, /ready of its API says what it waits for.

    SIGTERM, SIGINT    stop the node: it hands leadership over, and finishes running requests
    SIGHUP             start the program that is on the disk now, and hand over to it. No query is lost.
                       While both run, they need twice the memory.
                       If the configuration has a mistake, this process goes on, and /ready says so.

Examples:

    authd serve --config /etc/authd-dns/authd.toml
    authd serve --config authd-dev/node-2.toml
    authd serve --check --config /etc/authd-dns/authd.toml
`
}

// Bounds of starting and stopping.
const (
	defaultCatchUp = 10 * time.Second // for peers that are further than this node
	// leaderPatience: while the node hears a leader, it waits this many times longer for missing data.
	leaderPatience = 30
	transferTime   = 2 * time.Second  // for a leader to hand over
	drainTime      = 5 * time.Second  // for running requests and TCP exchanges
	closeTime      = 10 * time.Second // for the stores
	foundPoll      = 100 * time.Millisecond
)

func (c *ServeCmd) Run(a *cmdenv.Env) error {
	if c.Check {
		return c.check(a)
	}
	config, err := openConfig(c.Config)
	if err != nil {
		return err
	}
	if err := onLinux(); err != nil && !config.Bootstrap.VerificationOff {
		return err
	}
	now, err := clock()
	if err != nil {
		return err
	}
	if os.Getpid() == 1 {
		return contain(a, config.DataDir)
	}
	logger, err := config.Log.logger(a.Stderr)
	if err != nil {
		return err
	}
	logger = logger.With("node", config.ID)
	if err := HardenProcess(); err != nil {
		return err
	}
	s := &process{
		config: config, now: now, processors: spread(), logger: logger, staleOK: c.StaleOK, takeOver: c.TakeOver,
		next: newHandover(c.Config, c.SupervisorFD), over: make(chan error, 2), hasData: cluster.HasData(config.DataDir),
	}
	if !s.hasData && !config.Bootstrap.VerificationOff && wasFounded(c.Config) {
		s.config.Bootstrap = bootstrapConfig{}
		logger.Warn("this node has lost its data, and waits for a copy from the other nodes. If all are lost, type: authd start --restore BACKUP")
	}
	ctx := a.Ctx
	if c.SupervisorFD > 0 {
		ctx = whileOpen(ctx, a.Stdin)
	}
	return s.run(ctx)
}

// whileOpen ends with its parent, or when a pipe closes. authd dev holds the other end of its nodes' standard input, so they stop
// with it, also if it is killed.
func whileOpen(ctx context.Context, pipe io.Reader) context.Context {
	ctx, closed := context.WithCancel(ctx)
	go func() {
		_, _ = io.Copy(io.Discard, pipe) // an error ends the pipe too
		closed()
	}()
	return ctx
}

// process is a running node. Its fields are in the order in which start opens them.
type process struct {
	config     startConfig
	now        func() time.Time // the clock of all parts; a lab build may scale it
	processors int              // that the node may use
	logger     *slog.Logger
	staleOK    bool
	takeOver   bool
	next       *handover
	halt       context.CancelFunc // ends tasks

	// hasData: the node had data when it started. Then it answers DNS, whatever else is missing.
	hasData    bool
	shortfalls shortfalls
	incomplete bool // only a reload can bring back what was missing at the start

	lacks      []error      // files that DNS does not need, and that cannot be read
	kekCommand *commandKEKs // nil if the keys are in a file
	keks       keys.KEKStore
	identity   *cluster.Identity
	prober     *dnsprobe.Prober // asks customers' own servers

	generator   *keys.Generator // nil in a lab build
	signatures  *keys.SigningService
	node        *cluster.Node
	leader      *leader.Leader
	webhooks    *events.Webhooks
	api         *listen.Server
	pages       *listen.Server // nil: none
	public      *publicCertificate
	inbox       *inbox.Server // nil: none
	secondaries *secondaries
	dns         atomic.Pointer[zone.Server] // nil until its listeners are open
	tasks       sync.WaitGroup              // founding, cookies, collector

	removed atomic.Pointer[string] // why the node does not answer, where it was removed from the cluster
	over    chan error             // why the supervisor must start another process
}

// run starts the node, serves until ctx is done, and stops it.
func (s *process) run(ctx context.Context) error {
	working, halt := context.WithCancel(ctx)
	defer halt()
	s.halt = halt
	handover, settled := context.WithCancel(ctx)
	defer settled()
	err := s.start(working)
	if err == nil {
		err = s.succeed(handover)
	}
	if err == nil {
		s.logger.Info("ready", "dns", s.config.DNS.Listen, "api", s.config.API.Listen)
		if err := notify("READY=1"); err != nil {
			s.logger.Warn("service manager not told", "error", err)
		}
		s.tasks.Go(func() { s.keepOut(working) })
		s.tasks.Go(func() { s.watchConfig(working) })
		if s.config.broken == nil {
			s.shortfall("copy", s.config.keep())
		}
		err = s.serveUntil(ctx)
	} else if ctx.Err() != nil {
		s.logger.Info("stopped before it was ready", "error", err)
		err = nil
	}
	settled()
	s.next.waiting.Wait()
	return errors.Join(err, s.stop())
}

// serveUntil returns when the node shall stop, or when another process has taken over. An error
// means that the supervisor should start a new process.
func (s *process) serveUntil(ctx context.Context) error {
	select {
	case <-s.next.succeeded:
		return nil // the service is not stopping: nobody is told
	case why := <-s.over:
		return why
	case <-ctx.Done():
	}
	s.logger.Info("stopping")
	if err := notify("STOPPING=1"); err != nil {
		s.logger.Warn("service manager not told", "error", err)
	}
	return nil
}

// start builds the state from this node's own disk, then starts Raft and the API. DNS comes last,
// when the node has caught up with its peers. Until then, the API says what the node waits for.
func (s *process) start(ctx context.Context) error {
	s.tasks.Go(func() { tendCollector(ctx, func() bool { return s.dns.Load() == nil }) })
	keks, source, err := s.prepare()
	if err != nil {
		return err
	}
	s.keks = keks
	if err := s.startKEKCommand(ctx); err != nil {
		return err
	}
	// The configuration is checked by now. From here on, the old process gives up the data directory.
	if err := s.claim(ctx); err != nil {
		return err
	}
	if s.node, err = s.openNode(keks, source); err != nil {
		return err // it says which node, and what
	}
	guardKEKs(keks, s.node.State)
	s.shortfalls.to(s.node.SetConfigurationProblem)
	s.webhooks, s.secondaries = s.newWebhooks(), newSecondaries(s.node, s.logger)
	s.public = &publicCertificate{node: s.node, logger: s.logger}
	s.leader, err = leader.New(leader.Config{
		Node: s.node, Serving: s.node.Serving, Keyring: s.foundingMaker(), KeyUsage: s.node.KeyUsage, KEKs: keks, Logger: s.logger, Now: s.now, Random: rand.Reader, DeliverWebhook: s.webhooks.Deliver,
		Prober: s.prober, ResolverValidatesDNSSEC: s.prober.HasValidatingResolver, QueryParent: s.prober.CheckDelegation, QueryZoneHost: s.prober.QueryZoneHost, QueryDS: s.prober.ValidDSRecords,
		SendNotify: s.secondaries.notify, QuerySerial: s.secondaries.serial, ObtainCertificate: s.certify,
	})
	if err != nil {
		return err
	}
	if err := s.node.Start(); err != nil {
		return err
	}
	founded := make(chan struct{})
	s.tasks.Go(func() { defer close(founded); s.found(ctx) })
	if err := s.startAPI(ctx); err != nil {
		return err
	}
	if err := s.catchUp(ctx); err != nil {
		return err
	}
	// Before the cluster has its first state there is nothing to answer, and no token is known.
	select {
	case <-founded:
	default:
		s.logger.Info("waiting until a majority of the founding nodes is up")
		<-founded
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := s.checkDemoIsLocal(); err != nil {
		return err
	}
	return s.startDNS(ctx)
}

// checkDemoIsLocal returns an error if the replicated data come from authd dev, which does not verify
// domains, and other machines can reach the node. Lab builds may switch verification off anywhere.
func (s *process) checkDemoIsLocal() error {
	addr, public := s.config.publicListener()
	if !public || labBuild || !s.node.State().Settings().VerificationDisabled {
		return nil
	}
	return fmt.Errorf("listen on %s: the data in %s come from authd dev, which does not verify domains: listen on loopback, or create a production cluster with authd start",
		addr, s.config.DataDir)
}

// prepare opens what a node needs besides its data directory, which an old process may still have
// locked.
func (s *process) prepare() (keks keys.KEKStore, source keys.PairSource, err error) {
	if err := cluster.CheckDataDir(s.config.DataDir); err != nil {
		return nil, nil, err
	}
	if keks, err = s.read(); err != nil {
		return nil, nil, err
	}
	if s.takeOver && len(s.lacks) > 0 {
		return nil, nil, errors.Join(s.lacks...) // the old process has them in memory
	}
	if why := s.config.broken; why != nil {
		s.lacks = append(s.lacks, mistaken(why))
	}
	s.shortfall("file", errors.Join(s.lacks...))
	if source, err = s.openSource(); err != nil {
		return nil, nil, fmt.Errorf("starting the key generator: %w", err)
	}
	if err := os.MkdirAll(s.config.DataDir, 0o700); err != nil {
		return nil, nil, fmt.Errorf("making data directory: %w", err)
	}
	return keks, source, nil
}

// read reads the files that the configuration names, and changes nothing. Customers' mail needs the node's
// DNS answers. So what these do not need goes to lacks, and is no error.
func (s *process) read() (keks keys.KEKStore, err error) {
	if len(s.config.Keys.KEKCommand) > 0 {
		s.kekCommand = newCommandKEKs(s.config.runKEKCommand)
		keks = s.kekCommand
	} else if keks, err = keys.OpenKEKFile(s.config.Keys.KEKFile); err != nil {
		s.lacks = append(s.lacks, fmt.Errorf("opening keys.kek_file: %w; without it, mail servers get no keys from this node", err))
		keks = keys.DeferredKEKFile(s.config.Keys.KEKFile)
	}
	if err := s.readIdentity(); err != nil {
		return nil, err
	}
	for _, own := range []struct{ section, cert, key string }{
		{"api", s.config.API.CertFile, s.config.API.KeyFile}, {"pages", s.config.Pages.CertFile, s.config.Pages.KeyFile},
	} {
		if own.cert == "" {
			continue
		}
		if _, err := tls.LoadX509KeyPair(own.cert, own.key); err != nil {
			s.lacks = append(s.lacks, fmt.Errorf("reading %s.cert_file and %[1]s.key_file: %w", own.section, err))
		} else if err := checkSecret(own.section+".key_file", own.key); err != nil {
			s.lacks = append(s.lacks, err)
		}
	}
	if err := s.config.Pages.Login.check(); err != nil {
		s.lacks, s.incomplete = append(s.lacks, err), true
	}
	if s.prober, err = dnsprobe.New(dnsprobe.Config{
		Resolvers: s.config.Verify.Resolvers.ports(), Timeout: time.Duration(s.config.Verify.Timeout), ServerPort: s.config.Verify.ServerPort, AllowedNetworks: s.config.allowed(),
		DNSSECTestName: s.config.Verify.signed(), Stub: demoStub(s.config.Bootstrap.DemoDNS),
	}); err != nil {
		return nil, fmt.Errorf("preparing verification: %w", err)
	}
	return keks, nil
}

// readIdentity reads the files for the node link. Without them, a node that has data answers with it, and gets no changes.
func (s *process) readIdentity() (err error) {
	c := cluster.IdentityConfig{
		ID: s.config.ID, CAFile: s.config.Peer.CAFile, CertFile: s.config.Peer.CertFile, KeyFile: s.config.Peer.KeyFile,
		RenewedFile: filepath.Join(s.config.DataDir, "certificate.pem"), Now: s.now,
	}
	wrong := s.config.checkSecrets()
	if s.identity, err = cluster.OpenIdentity(c); err != nil && s.hasData {
		s.lacks = append(s.lacks, err)
		s.identity, err = cluster.NewFallbackIdentity(c)
	} else if err == nil && wrong != nil {
		s.lacks = append(s.lacks, wrong)
		if !s.hasData {
			err = wrong
		}
	}
	return err
}

// startDNS opens the DNS listeners. If there is an old process, it takes over that one's sockets,
// and then lets it end.
func (s *process) startDNS(ctx context.Context) error {
	if err := s.node.CheckRelease(); err != nil {
		return err
	}
	var inherited []zone.Socket
	if s.next.from != nil {
		select {
		case <-s.node.Fenced():
			return errors.New("this process is fenced off too: its predecessor, which knows more, keeps answering")
		default:
		}
		if err := s.next.from.ready(); err != nil {
			s.logger.Warn("predecessor goes on reading beside this process", "pid", s.next.from.pid, "error", err)
		}
		inherited = s.next.from.sockets
	}
	transfers, err := transfer.New(transfer.Config{Source: s.secondaries, OnReject: s.secondaries.refused})
	if err != nil {
		return err
	}
	dns, err := zone.Listen(zone.ServerConfig{
		Listen: s.config.DNS.Listen.ports(), Inherited: inherited, Processors: s.processors, Workers: s.config.DNS.Workers,
		Index: s.node.ZoneIndex(), KeyQueries: s.node.KeyUsage.QueryCounter(), NSID: s.nsid(), Logger: s.logger,
		RateLimit: zone.RateLimit(s.config.DNS.RateLimit), TSIGHandler: transfers,
	})
	if err != nil {
		return fmt.Errorf("opening DNS listeners: %w", err)
	}
	s.followCookies(ctx, dns)
	s.dns.Store(dns)
	s.openMissing(ctx, dns.FailedAddresses())
	s.node.Serving.SetDNSAddress(s.config.DNS.peerAddress(dns.Addresses()[0]))
	s.node.Serving.SetListening(true)
	s.installed(ctx)
	// Reading the state left as much garbage as state. An idle node would keep it for long, because it
	// allocates nothing, so the collector does not run.
	s.tasks.Go(debug.FreeOSMemory)
	return nil
}

func (s *process) openNode(keks keys.KEKStore, source keys.PairSource) (*cluster.Node, error) {
	members := make([]cluster.Member, 0, len(s.config.Bootstrap.Members))
	for _, m := range s.config.Bootstrap.Members {
		members = append(members, cluster.Member{ID: m.ID, Address: m.Address, Voter: true})
	}
	var alone <-chan struct{}
	if s.next.from != nil {
		alone = s.next.from.ended
	}
	return cluster.Open(cluster.Config{
		ID: s.config.ID, DataDir: s.config.DataDir, DiskReserve: uint64(s.config.DiskReserve), PredecessorDone: alone,
		Retention: auditlog.Retention{MaxAge: time.Duration(s.config.Audit.Retention), MaxBytes: int64(s.config.Audit.MaxSize)},
		Bind:      s.config.Peer.Listen, Advertise: s.config.Peer.Advertise,
		Bootstrap: members, Identity: s.identity,
		KEKs: keks, ReadKEKFile: s.kekForJoin, KeySource: source,
		Logger: s.logger, Now: s.now, Random: rand.Reader, Release: buildinfo.Release(),
		LastBackup: (&backups{s.config.DataDir}).LastBackup,
	})
}

func (s *process) nsid() string {
	if s.config.DNS.NSID != "" {
		return s.config.DNS.NSID
	}
	return s.config.ID
}

// catchUp waits until this node may answer DNS.
//
// If the disk has lost changes that the node had answered with, it waits until it has them again,
// without limit. After that, it tries to get as far as its peers. If no data arrive for some time,
// it answers with what it has: old answers are better than none. While it hears a leader, it waits
// longer.
func (s *process) catchUp(ctx context.Context) error {
	s.logger.Info("asking peers how far they are", "here", s.node.State().Index())
	peers, err := s.askPeers(ctx)
	if err != nil {
		return err
	}
	if err := s.node.CheckRelease(); err != nil {
		return err
	}
	// Peers may have said that the cluster was recovered without this node. Then it must not answer.
	if err := cluster.CheckSuperseded(s.config.DataDir); err != nil {
		return err
	}
	if floor := s.node.MinServingIndex(); !s.staleOK && s.node.State().Index() < floor {
		s.logger.Warn("the disk holds less than was answered from it: waiting for the cluster",
			"here", s.node.State().Index(), "needed", floor)
		if err := s.node.WaitApplied(ctx, floor); err != nil {
			return err
		}
	}
	limit := time.Duration(s.config.DNS.CatchUpTimeout)
	if limit == 0 {
		limit = defaultCatchUp
	}
	quiet := 0
	for before, _ := s.node.CatchUpProgress(); ; {
		bounded, cancel := context.WithTimeout(ctx, limit)
		err := s.node.WaitApplied(bounded, peers)
		cancel()
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		// While data arrive, the node waits: without them, it would say that existing names do not
		// exist. A leader may need long to send a large snapshot.
		now, busy := s.node.CatchUpProgress()
		if quiet++; now != before || busy {
			quiet = 0
		}
		if quiet >= leaderPatience || quiet > 0 && s.node.Leader() == "" {
			s.logger.Warn("peers are further on, and nothing comes: serving what is here", "error", err)
			return nil
		}
		before = now
	}
}

// stop closes what start opened. DNS ends last: it needs nobody.
func (s *process) stop() error {
	succeeded := s.next.released.Load() // somebody else has the data directory
	errs := []error{s.release()}
	if dns := s.dns.Load(); dns != nil {
		drain, cancel := context.WithTimeout(context.Background(), drainTime)
		errs = append(errs, dns.Close(drain))
		cancel()
		if !succeeded {
			errs = append(errs, s.node.KeyUsage.MarkCleanShutdown())
		}
	}
	if s.generator != nil {
		errs = append(errs, s.generator.Close())
	}
	if s.signatures != nil {
		errs = append(errs, s.signatures.Close())
	}
	errs = append(errs, s.removePID())
	if s.next.lock != nil && !succeeded { // root may have started this process by hand
		errs = append(errs, giveToOwner(s.config.DataDir))
	}
	errs = append(errs, s.next.Close())
	return errors.Join(errs...)
}
