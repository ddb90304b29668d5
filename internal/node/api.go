package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"

	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/buildinfo"
	"authd/zone"
)

func (s *process) startAPI(ctx context.Context) error {
	languages, err := s.words()
	if err != nil {
		s.shortfall("words", fmt.Errorf("%w: customers read authd's own sentences where yours are wrong", err))
	}
	handler, err := apiserver.New(apiserver.Config{
		Catalog: languages,
		Replica: s.node, Members: s.node.Members, Propagation: s.node.Serving, Certificates: s.node.Certificates, Snapshots: s.node.Backups,
		KeyAccessLog: s.node.KeyAccessLog, Keyring: s.node.Keyring, DigestSigner: s.signatures, KeyUsage: s.node.KeyUsage, Leader: s.leader,
		Webhooks: s.webhooks, CustomerDNS: s.prober, AllowedNetworks: s.config.allowed(), Logger: s.logger,
		NodeID: s.config.ID, Version: buildinfo.String(), Now: s.now,
		BackupHistory: &backups{s.config.DataDir}, DNSStats: s.dnsStats, NotReadyReasons: s.notReady, SaveReport: s.reportSaver(),
		LabMode: labBuild, MaxProcs: s.processors,
	})
	if err != nil {
		return err
	}
	s.node.SetExtraIssues(handler.LocalIssues)
	at := listen.Config{
		Addrs:    s.config.API.Listen.ports(),
		CertFile: s.config.API.CertFile, KeyFile: s.config.API.KeyFile,
		GetPublicCertificate: s.public.get, Handler: handler, Logger: s.logger, SocketPath: filepath.Join(s.config.DataDir, "api.sock"), GetFallbackCertificate: s.identity.Certificate,
		LoopbackHostOnly: s.config.Bootstrap.VerificationOff,
	}
	if s.config.API.CertFile == s.config.Peer.CertFile {
		at.GetCertificate = s.identity.Certificate // one certificate for both is renewed for both
	}
	if s.hasData {
		at.OnListenRetry = func(why error) { s.late("api", why) }
	}
	s.api, err = listen.Open(at)
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		err = fmt.Errorf("%w: api.listen must be an address of this machine", err)
	}
	if err != nil {
		return err // it says what and where
	}
	s.startInbox(ctx, handler)
	if err := s.startPages(ctx, handler); err != nil && s.hasData {
		s.shortfall("pages", err)
	} else if err != nil {
		return err
	}
	return nil
}

// dnsStats are the counters of the DNS server, once there is one.
func (s *process) dnsStats() zone.Stats {
	if dns := s.dns.Load(); dns != nil {
		return dns.Stats()
	}
	return zone.Stats{}
}

// notReady says what keeps this node from being sent traffic.
func (s *process) notReady() []string {
	if why := s.removed.Load(); why != nil {
		return []string{"this node was removed from the cluster and does not answer: " + *why}
	}
	if s.dns.Load() != nil {
		return nil
	}
	return []string{"DNS listeners are not open: not caught up with the cluster yet"}
}
