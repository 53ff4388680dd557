//! Access tokens: few names and secrets, so that they meet.

use state::{
    Action, Command, CreateToken, Operation, Permission, QueuePattern, RequestId, Scope,
    SecretHash, TokenName,
};

use super::Generator;

impl Generator {
    /// What came with the fifth version of the rules for access tokens; some of it repeated.
    pub(super) fn add_tokens(&mut self, commands: &mut Vec<Command>) {
        let name = TokenName::parse(["t", "u", "v"][self.below(3) as usize]).unwrap();
        let action = match self.below(20) {
            0..=5 => Action::CreateToken(Box::new(CreateToken {
                name,
                permission: Permission {
                    scopes: [[Scope::Add, Scope::Manage, Scope::Claim, Scope::Work, Scope::Admin]
                        [self.below(5) as usize]]
                    .into(),
                    queues: self
                        .one_in(3)
                        .then(|| QueuePattern::parse("q*").unwrap())
                        .into_iter()
                        .collect(),
                    ..Permission::default()
                },
                secret: SecretHash([self.below(20).try_into().unwrap(); 32]),
                expires_in_ms: self.one_in(2).then(|| u64::from(self.below(2_000))),
            })),
            6..=8 => Action::RevokeToken(name),
            9 => Action::CloseCluster { is_closed: self.one_in(2) },
            10 => {
                commands.extend(self.on_tokens.last().cloned().map(Command::Operate));
                return;
            }
            11 | 12 => self.audit(),
            13 | 14 => Action::RecordTokenUse {
                secret: SecretHash([self.below(20).try_into().unwrap(); 32]),
                is_exposed: self.one_in(3),
            },
            _ => return,
        };
        let request_id = RequestId::parse(&format!("tokens-{}", self.on_tokens.len())).unwrap();
        let operation = Operation { request_id, action };
        self.on_tokens.push(operation.clone());
        commands.push(Command::Operate(operation));
    }
}
