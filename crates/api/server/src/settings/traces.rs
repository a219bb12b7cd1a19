//! Tracing settings for the subcommands whose original programs have no tracing flags. All of them use the
//! same environment variables.

use crate::traces::TraceSettings;

/// Reads the `QUORATE_TRACING_...` variables of this process. Returns `None` if no collector is configured.
pub fn from_environment() -> Result<Option<TraceSettings>, String> {
    read(|name| Some(std::env::var_os(format!("QUORATE_TRACING_{name}"))?.to_string_lossy().into_owned()))
}

fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Option<TraceSettings>, String> {
    let Some(address) = variable("ADDRESS").filter(|address| !address.is_empty()) else { return Ok(None) };
    if address.contains('/') || address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err())
    {
        return Err(format!(
            "QUORATE_TRACING_ADDRESS: {address:?} must have the form HOST:PORT, such as localhost:4317"
        ));
    }
    let rate = variable("SAMPLING_RATE").map_or(Some(0), |rate| rate.parse().ok());
    let sampled_per_million = rate.filter(|rate| *rate <= 1_000_000).ok_or(
        "QUORATE_TRACING_SAMPLING_RATE: must be between 0 and 1000000 (traces per million requests)",
    )?;
    Ok(Some(TraceSettings {
        address,
        service_name: variable("SERVICE_NAME").unwrap_or_else(|| "quorate".to_owned()),
        instance_id: variable("INSTANCE_ID").unwrap_or_default(),
        sampled_per_million,
    }))
}
