package cli

// updatePoolTenants adds a tenant to, or removes one from, the list of tenants that may add domains
// to the pool.
func (c *poolSetCmd) updatePoolTenants(s *session) error {
	if c.RemoveTenant != "" {
		if err := s.api.RemovePoolTenant(s.Ctx, c.Pool, c.RemoveTenant); err != nil {
			return err
		}
	}
	if c.AddTenant == "" {
		return s.printLineOrJSON(nil, "tenant %s can no longer add domains to pool %s", c.RemoveTenant, c.Pool)
	}
	if err := s.api.AddPoolTenant(s.Ctx, c.Pool, c.AddTenant); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "tenant %s can use pool %s", c.AddTenant, c.Pool)
}
