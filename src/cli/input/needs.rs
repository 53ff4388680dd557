//! Reads `--need` and `--capacity`: the resources that a job needs and that a worker has.

use quorate::node::{MemoryMeter as _, SystemMemoryMeter};
use wire::{Capacity, Need, Needs, Resource};

/// Reads `cores=4` or `gpu=a100`: a whole number is an amount.
pub(crate) fn need(text: &str) -> Result<(String, Need), String> {
    let (name, value) = text.split_once('=').ok_or("must be NAME=NUMBER or NAME=TEXT")?;
    let need = value.parse().map_or_else(|_| Need::Kind(value.to_owned()), Need::Amount);
    Ok((name.to_owned(), need))
}

/// Reads one part of a capacity: a given value, or a name whose value is measured.
pub(crate) fn has(text: &str) -> Result<(String, Resource), String> {
    let Some((name, value)) = text.split_once('=') else { return measured(text) };
    let has = value.parse().map_or_else(|_| Resource::Kind(value.to_owned()), Resource::Amount);
    Ok((name.to_owned(), has))
}

/// Measures a resource of this machine.
fn measured(name: &str) -> Result<(String, Resource), String> {
    let amount = match name {
        "cores" => {
            let cores = std::thread::available_parallelism().map_err(|error| error.to_string())?;
            cores.get() as u64
        }
        "memory_mb" => {
            let memory = SystemMemoryMeter.now().map_err(|error| {
                format!("cannot measure the memory ({error}): write memory_mb=NUMBER")
            })?;
            memory.machine_bytes.min(SystemMemoryMeter.limit_bytes().unwrap_or(u64::MAX)) >> 20
        }
        _ => {
            return Err(format!(
                "`{name}` has no value: write {name}=NUMBER or {name}=TEXT (only `cores` and `memory_mb` are measured)"
            ));
        }
    };
    Ok((name.to_owned(), Resource::Amount(amount)))
}

/// Combines the `--need` options.
pub(crate) fn needs(given: Vec<(String, Need)>) -> Needs {
    given.into_iter().collect()
}

/// Combines the `--capacity` options. A repeated name adds another text.
pub(crate) fn capacity(given: Vec<(String, Resource)>) -> Capacity {
    let mut capacity = Capacity::new();
    for (name, has) in given {
        let has = match (capacity.remove(&name), has) {
            (Some(Resource::Kind(first)), Resource::Kind(second)) => {
                Resource::Kinds(vec![first, second])
            }
            (Some(Resource::Kinds(mut kinds)), Resource::Kind(kind)) => {
                kinds.push(kind);
                Resource::Kinds(kinds)
            }
            (_, has) => has,
        };
        capacity.insert(name, has);
    }
    capacity
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capacity_is_given_or_measured() {
        let given = ["cores", "memory_mb", "vram_gb=24", "gpu=a100", "gpu=h100", "gpu=l4"];
        let capacity = capacity(given.map(|text| has(text).unwrap()).into());
        assert!(matches!(capacity["cores"], Resource::Amount(1..)));
        assert!(matches!(capacity["memory_mb"], Resource::Amount(100..)));
        assert_eq!(capacity["vram_gb"], Resource::Amount(24));
        assert_eq!(
            capacity["gpu"],
            Resource::Kinds(["a100", "h100", "l4"].map(str::to_owned).into())
        );
        assert!(has("gpu").unwrap_err().contains("gpu=NUMBER"));
    }

    #[test]
    fn a_need_is_an_amount_or_a_text() {
        assert_eq!(need("cores=4"), Ok(("cores".to_owned(), Need::Amount(4))));
        assert_eq!(need("gpu=a100"), Ok(("gpu".to_owned(), Need::Kind("a100".to_owned()))));
        assert!(need("cores").is_err());
    }
}
