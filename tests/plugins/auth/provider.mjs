// An identity provider on localhost: node provider.mjs PORT FILE-OF-PRIVATE-KEYS. Anybody can sign in, by name.
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { Provider } from 'oidc-provider';

const [port, keys] = process.argv.slice(2);

// As many group IDs as Entra ID puts into a token.
const many = Array.from({ length: 199 }, () => randomUUID());
const GROUPS = { alice: ['payments'], bob: ['search'], carol: [...many, 'payments'] };

const provider = new Provider(`http://localhost:${port}`, {
  jwks: JSON.parse(readFileSync(keys, 'utf8')),
  cookies: { keys: ['only for tests'] },
  clients: [
    {
      client_id: 'trimaran',
      application_type: 'native',
      token_endpoint_auth_method: 'none',
      redirect_uris: ['http://localhost/done'],
    },
    {
      client_id: 'backup',
      client_secret: 'secret',
      grant_types: ['client_credentials'],
      redirect_uris: [],
      response_types: [],
    },
  ],
  // Put what the scopes ask for into the ID token as well.
  conformIdTokenClaims: false,
  claims: { openid: ['sub'], email: ['email', 'email_verified'], profile: ['preferred_username', 'groups'] },
  findAccount: (_, id) => ({
    accountId: id,
    claims: () => ({
      sub: id,
      preferred_username: id,
      email: `${id}@example.org`,
      email_verified: id !== 'mallory',
      groups: GROUPS[id],
    }),
  }),
  features: {
    clientCredentials: { enabled: true },
    resourceIndicators: {
      enabled: true,
      getResourceServerInfo: (_, resource) => ({
        scope: 'api',
        audience: resource.replace('urn:', ''),
        accessTokenFormat: 'jwt',
      }),
    },
  },
});
provider.listen(Number(port), 'localhost');
